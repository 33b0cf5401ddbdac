package lint

import (
	"bytes"
	"fmt"
	"go/ast"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// The pattern is built from fragments so that it does not match this file.
var leftToDo = regexp.MustCompile(`\b(` + strings.Join([]string{"TO" + "DO", "FIX" + "ME", "XX" + "X"}, "|") + `)\b`)

func TestNoUnfinishedWorkMarkers(t *testing.T) {
	top := root(t)
	for _, path := range files(t) {
		switch filepath.Ext(path) {
		case ".go", ".md", ".proto", ".sh", ".yaml", ".mod":
		default:
			if base := filepath.Base(path); base != "Makefile" && base != "run" {
				continue
			}
		}
		content, err := os.ReadFile(filepath.Join(top, path))
		if os.IsNotExist(err) {
			continue
		}
		require.NoError(t, err)
		for number, line := range bytes.Split(content, []byte("\n")) {
			if leftToDo.Match(line) {
				t.Errorf("%s:%d: do it, or describe the limit in prose", path, number+1)
			}
		}
	}
}

func TestNoTestCallsTimeSleep(t *testing.T) {
	for _, file := range goFiles(t) {
		// In a testing/synctest bubble, a sleep only advances the fake clock.
		if _, fake := file.imports(t)["testing/synctest"]; fake || !file.test() {
			continue
		}
		ast.Inspect(file.syntax, func(node ast.Node) bool {
			selector, ok := node.(*ast.SelectorExpr)
			if !ok || selector.Sel.Name != "Sleep" {
				return true
			}
			if base, ok := selector.X.(*ast.Ident); ok && base.Name == "time" {
				t.Errorf("%s: a test waits for a condition, never for a while", file.positions.Position(node.Pos()))
			}
			return true
		})
	}
}

func TestEveryPackageIsDocumented(t *testing.T) {
	type directory struct{ written, documented bool }
	directories := make(map[string]*directory)
	for _, file := range goFiles(t) {
		found := directories[file.dir]
		if found == nil {
			found = &directory{}
			directories[file.dir] = found
		}
		found.written = found.written || !file.generated
		if filepath.Base(file.path) == "doc.go" && file.syntax.Doc != nil && len(file.syntax.Doc.Text()) > 80 {
			found.documented = true
		}
	}
	for dir, found := range directories {
		if found.written && !found.documented {
			t.Errorf("%s: no doc.go that says what the package owns, promises and must never do", dir)
		}
	}
}

// required matches a direct requirement of go.mod.
var required = regexp.MustCompile(`(?m)^\t(\S+) v\S+$`)

func TestEveryDependencyIsDocumented(t *testing.T) {
	top := root(t)
	mod, err := os.ReadFile(filepath.Join(top, "go.mod"))
	require.NoError(t, err)
	page, err := os.ReadFile(filepath.Join(top, "docs", "internals", "dependencies.md"))
	require.NoError(t, err)
	direct := required.FindAllSubmatch(mod, -1)
	require.NotEmpty(t, direct)
	for _, match := range direct {
		if !bytes.Contains(page, append(append([]byte("`"), match[1]...), '`')) {
			t.Errorf("docs/internals/dependencies.md: no line says why kvd needs %s", match[1])
		}
	}
}

// commentWidth is where comments wrap.
const commentWidth = 100

func TestCommentsWrapAt100Columns(t *testing.T) {
	for _, file := range goFiles(t) {
		if file.generated {
			continue
		}
		lines := strings.Split(file.source, "\n")
		for _, group := range file.syntax.Comments {
			for _, comment := range group.List {
				first := file.positions.Position(comment.Pos()).Line
				for i := range strings.Count(comment.Text, "\n") + 1 {
					if line := lines[first+i-1]; tooWide(line) {
						t.Errorf("%s:%d: a comment wraps at %d columns", file.path, first+i, commentWidth)
					}
				}
			}
		}
	}
}

// tooWide reports whether a line is a comment that is too wide and could be wrapped.
func tooWide(line string) bool {
	text := strings.TrimSpace(line)
	switch {
	case !strings.HasPrefix(text, "//"), // after code on the same line, or in a block comment
		strings.HasPrefix(text, "//\t"), // an example
		!strings.HasPrefix(text, "// "): // a directive
		return false
	}
	return columns(line) > commentWidth && strings.Contains(text[3:], " ")
}

// columns returns the width of a line, with tabs four columns wide.
func columns(line string) int { return utf8.RuneCountInString(line) + 3*strings.Count(line, "\t") }

// maxLineWidth is the hard limit for hand-written Go. Aim for 130 columns.
const maxLineWidth = 160

// notYetWrapped are older files with long lines. Any edit to them makes CI run a slow optional
// suite, so wrap them with their next real change and remove them here.
var notYetWrapped = map[string]bool{
	"packaging/installed/image_test.go": true, "packaging/installed/readme_test.go": true, "tests/etcd/main.go": true,
}

func TestLinesAreNotTooLong(t *testing.T) {
	for _, problem := range checkLineWidth(goFiles(t)) {
		t.Error(problem)
	}
}

// checkLineWidth reports long lines, except in raw strings, where a line break would change the
// value.
func checkLineWidth(files []*goFile) (problems []string) {
	for _, file := range files {
		if file.generated || notYetWrapped[file.path] {
			continue
		}
		raw := map[int]bool{}
		for node := range ast.Preorder(file.syntax) {
			if literal, ok := node.(*ast.BasicLit); ok && literal.Value[0] == '`' {
				for i, line := range strings.Split(literal.Value, "\n") {
					number := file.positions.Position(literal.Pos()).Line + i
					raw[number] = raw[number] || columns(line) > commentWidth
				}
			}
		}
		for i, line := range strings.Split(file.source, "\n") {
			if width := columns(line); width > maxLineWidth && !raw[i+1] {
				problems = append(problems, fmt.Sprintf("%s:%d: wrap this line: it has %d columns, and the limit is %d", file.path, i+1, width, maxLineWidth))
			}
		}
	}
	return problems
}

func TestLineWidthCheckReportsLongLinesExceptInRawStrings(t *testing.T) {
	text := strings.Repeat("x", maxLineWidth-len(`var _ = ""`))
	source := fmt.Sprintf("package a\nvar _ = %[1]q\n\tvar _ = %[1]q\n\tvar _ = `%[1]s`", text)
	requireProblems(t, checkLineWidth(parseSources(t, map[string]string{"a/a.go": source})), "a/a.go:3: wrap this line")
}
