package lint

import (
	"fmt"
	"go/ast"
	"go/token"
	"path"
	"strings"
	"testing"
)

func TestDeprecatedNamesAreUnusedAndDeclaredInASeparateFile(t *testing.T) {
	for _, problem := range checkDeprecated(ownFiles(t)) {
		t.Error(problem)
	}
}

// checkDeprecated checks that the names kept only for compatibility are marked, are declared in
// deprecated.go, and are not used by kvd. It leaves uses of methods and fields to staticcheck.
func checkDeprecated(files []*goFile) (problems []string) {
	report := func(file *goFile, pos token.Pos, name, problem string) {
		problems = append(problems, fmt.Sprintf("%s: %s %s", file.positions.Position(pos), name, problem))
	}
	deprecated := map[string]bool{}
	for _, file := range files {
		if !file.importable() || file.generated {
			continue
		}
		collected := path.Base(file.path) == "deprecated.go"
		for _, d := range file.declarations() {
			if !ast.IsExported(d.name) || d.receiver != "" && !ast.IsExported(d.receiver) {
				continue
			}
			marked := strings.Contains("\n"+d.doc, "\nDeprecated: ")
			switch dir, name := file.resolve(d.target); {
			case collected && !marked:
				report(file, d.pos, d.name, `needs a "Deprecated:" paragraph that names its replacement`)
			case marked && !collected:
				report(file, d.pos, d.name, "belongs in deprecated.go")
			case !collected && name == d.name && !isInternal(dir):
				report(file, d.pos, d.name, "is a second name for "+dir+"."+name+`: mark it "Deprecated:" and move it to deprecated.go`)
			case marked && d.receiver == "":
				deprecated[file.dir+"."+d.name] = true
			}
		}
	}
	for _, file := range files {
		if file.dir == recordDir || strings.HasPrefix(path.Base(file.path), "deprecated") {
			continue
		}
		notUses := map[*ast.Ident]bool{} // the names of fields and methods
		for node := range ast.Preorder(file.syntax) {
			dir, name := "", ""
			switch node := node.(type) {
			case *ast.SelectorExpr:
				notUses[node.Sel] = true
				dir, name = file.resolve(node)
			case *ast.FuncDecl:
				notUses[node.Name] = true
			case *ast.Field:
				for _, field := range node.Names {
					notUses[field] = true
				}
			case *ast.KeyValueExpr:
				key, _ := node.Key.(*ast.Ident)
				notUses[key] = true
			case *ast.Ident:
				if !notUses[node] {
					dir, name = file.dir, node.Name
				}
			}
			if ast.IsExported(name) && deprecated[dir+"."+name] {
				report(file, node.Pos(), dir+"."+name, "is deprecated: use its replacement")
			}
		}
	}
	return problems
}

func TestLintReportsDeprecatedNamesThatAreUnmarkedMisplacedOrStillUsed(t *testing.T) {
	files := parseSources(t, map[string]string{
		"a/deprecated.go": `package a
			// Deprecated: Use New.
			type ( Old = New; Older = New )
			func Unmarked() {}`,
		"a/a.go": `package a
			import ( "` + module + `/b"; "` + module + `/internal/c" )
			// Deprecated: Use New.
			func Stray() {}
			type Alias = b.Alias
			type Published = c.Published
			type New struct{ Old int }
			var _ Older = New{Old: x.Old}`,
		"b/b.go": `package b; import other "` + module + `/a"; var _ other.Old`,
	})
	requireProblems(t, checkDeprecated(files), "Unmarked needs", "Stray belongs", "Alias is a second name",
		"a.Older is deprecated", "a.Old is deprecated")
}
