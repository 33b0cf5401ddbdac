package lint

import (
	"go/ast"
	"go/token"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// declaration is a top-level name or a method.
type declaration struct {
	name, receiver, doc string
	pos                 token.Pos
	typ                 ast.Expr // the definition of a type
	target              ast.Expr // the right side of an alias, constant or variable
}

func (f *goFile) declarations() (all []declaration) {
	for _, decl := range f.syntax.Decls {
		switch decl := decl.(type) {
		case *ast.FuncDecl:
			d := declaration{name: decl.Name.Name, doc: decl.Doc.Text(), pos: decl.Pos()}
			if decl.Recv != nil {
				d.receiver = typeName(decl.Recv.List[0].Type)
			}
			all = append(all, d)
		case *ast.GenDecl:
			for _, spec := range decl.Specs {
				switch spec := spec.(type) {
				case *ast.TypeSpec:
					d := declaration{name: spec.Name.Name, doc: decl.Doc.Text() + spec.Doc.Text(), pos: spec.Pos(), typ: spec.Type}
					if spec.Assign.IsValid() {
						d.target = spec.Type
					}
					all = append(all, d)
				case *ast.ValueSpec:
					for i, name := range spec.Names {
						d := declaration{name: name.Name, doc: decl.Doc.Text() + spec.Doc.Text(), pos: name.Pos()}
						if i < len(spec.Values) {
							d.target = spec.Values[i]
						}
						all = append(all, d)
					}
				}
			}
		}
	}
	return all
}

// typeName returns the name of a receiver or an embedded type: T for *pkg.T[X].
func typeName(typ ast.Expr) string {
	for node := range ast.Preorder(typ) {
		switch node := node.(type) {
		case *ast.SelectorExpr:
			return node.Sel.Name
		case *ast.Ident:
			return node.Name
		}
	}
	return ""
}

// resolve returns the directory and the name if expr is a qualified name from another kvd package.
func (f *goFile) resolve(expr ast.Expr) (dir, name string) {
	selector, ok := expr.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	qualifier, ok := selector.X.(*ast.Ident)
	if !ok {
		return "", ""
	}
	for _, spec := range f.syntax.Imports {
		dir, ours := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module+"/")
		local := path.Base(dir)
		if spec.Name != nil {
			local = spec.Name.Name
		}
		if ours && local == qualifier.Name {
			return dir, selector.Sel.Name
		}
	}
	return "", ""
}

func isInternal(dir string) bool { return slices.Contains(strings.Split(dir, "/"), "internal") }

// importable reports whether a program outside the module can use the file's exported names.
func (f *goFile) importable() bool {
	return !f.test() && !isInternal(f.dir) && f.syntax.Name.Name != "main"
}

// parseSources parses the files of an example repository, given by path.
func parseSources(t *testing.T, sources map[string]string) (files []*goFile) {
	for path, source := range sources {
		files = append(files, parse(t, path, source))
	}
	return files
}

// requireProblems checks that a rule reported one problem for each text, and no other.
func requireProblems(t *testing.T, problems []string, texts ...string) {
	t.Helper()
	for _, text := range texts {
		require.Contains(t, strings.Join(problems, "\n"), text)
	}
	require.Len(t, problems, len(texts))
}
