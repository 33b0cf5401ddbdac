package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const module = "github.com/kvd-io/kvd"

// goFile is one parsed Go file of the repository.
type goFile struct {
	path      string // relative to the root, with slashes
	dir       string // relative to the root, "." for the root
	source    string
	syntax    *ast.File
	positions *token.FileSet
	generated bool
}

func (f *goFile) test() bool { return strings.HasSuffix(f.path, "_test.go") }

// within reports whether the file is in one of the directories or below it.
func (f *goFile) within(dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(f.path, dir+"/") })
}

// imports returns the paths that the file imports, with their positions.
func (f *goFile) imports(t *testing.T) map[string]token.Position {
	found := make(map[string]token.Position)
	for _, spec := range f.syntax.Imports {
		path, err := strconv.Unquote(spec.Path.Value)
		require.NoError(t, err)
		found[path] = f.positions.Position(spec.Pos())
	}
	return found
}

// root is the directory of go.mod.
func root(t *testing.T) string {
	dir, err := os.Getwd()
	require.NoError(t, err)
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir
		}
		parent := filepath.Dir(dir)
		require.NotEqual(t, dir, parent, "no go.mod above the working directory")
		dir = parent
	}
}

// files returns the paths of the repository's source files, relative to the root. It skips build
// output and data.
func files(t *testing.T) []string {
	top := root(t)
	var found []string
	require.NoError(t, filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			if os.IsNotExist(err) {
				return nil // a temporary file that was removed during the walk
			}
			return err
		}
		name := entry.Name()
		if entry.IsDir() {
			if path != top && (name == "bin" || name == "testdata" || name == "node_modules" || strings.HasPrefix(name, ".") && name != ".ci" ||
				strings.HasSuffix(name, ".etcd") || strings.HasSuffix(name, ".kvd")) {
				return filepath.SkipDir
			}
			return nil
		}
		relative, err := filepath.Rel(top, path)
		if err != nil {
			return err
		}
		found = append(found, filepath.ToSlash(relative))
		return nil
	}))
	require.NotEmpty(t, found)
	return found
}

// parsed caches the result of goFiles. The tests of this package do not run in parallel.
var parsed []*goFile

// goFiles parses all Go files of the repository, including those of its other modules.
func goFiles(t *testing.T) []*goFile {
	if parsed == nil {
		var all []*goFile
		for _, path := range files(t) {
			if strings.HasSuffix(path, ".go") {
				all = append(all, parse(t, path, readFile(t, path)))
			}
		}
		require.NotEmpty(t, all)
		parsed = all
	}
	return parsed
}

// ownFiles returns the Go files of the main module.
func ownFiles(t *testing.T) []*goFile {
	var modules []string
	for _, path := range files(t) {
		if dir, ok := strings.CutSuffix(path, "/go.mod"); ok {
			modules = append(modules, dir)
		}
	}
	return slices.DeleteFunc(slices.Clone(goFiles(t)), func(f *goFile) bool { return f.within(modules...) })
}

func parse(t *testing.T, name, source string) *goFile {
	positions := token.NewFileSet()
	syntax, err := parser.ParseFile(positions, name, source, parser.ParseComments|parser.SkipObjectResolution)
	require.NoError(t, err)
	return &goFile{path: name, dir: path.Dir(name), source: source, syntax: syntax, positions: positions, generated: ast.IsGenerated(syntax)}
}
