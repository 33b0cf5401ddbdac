package lint

import (
	"fmt"
	"go/ast"
	"path"
	"slices"
	"strings"
	"testing"
)

// uncheckedInterfaces are the optional interfaces for which no compile-time check is possible.
var uncheckedInterfaces = []string{
	"multiraft/inside.breakerSource", // the type is private to Dragonboat, and a mismatch is an error
	"watch.TryResolver",              // released, but kvd does not implement it
}

// The rule is described in internal/store/extension/doc.go.
func TestNoOptionalInterfaceFallsBackSilently(t *testing.T) {
	for _, problem := range checkExtensions(ownFiles(t)) {
		t.Error(problem)
	}
}

// checkExtensions reports each test for one of kvd's interfaces that has no compile-time check or
// no documented fallback.
func checkExtensions(files []*goFile) (problems []string) {
	files = slices.DeleteFunc(slices.Clone(files), func(f *goFile) bool { return f.test() || f.generated || f.within("tests") })
	docs, checked := findInterfaces(files)
	for _, file := range files {
		for node := range ast.Preorder(file.syntax) {
			for _, tested := range testedTypes(node) {
				report := func(text string) {
					problems = append(problems, fmt.Sprintf("%s: %s (see internal/store/extension/doc.go)", file.positions.Position(tested.Pos()), text))
				}
				if literal, ok := tested.(*ast.InterfaceType); ok && !onlyGetters(literal) {
					report("give the optional interface a name")
				}
				name := file.qualify(tested)
				doc, ours := docs[name]
				if !ours || slices.Contains(uncheckedInterfaces, name) {
					continue
				}
				if !checked[name] {
					report(name + " needs a compile-time check of the value that kvd passes: var _ Interface = value")
				}
				if !strings.Contains(doc, "\nWithout it,") {
					report(name + ` needs a paragraph in its comment that begins with "Without it,"`)
				}
			}
		}
	}
	return problems
}

// findInterfaces returns the comments of all interfaces, and the types that appear in a declaration
// `var _ T = x` or in a conversion.
func findInterfaces(files []*goFile) (docs map[string]string, checked map[string]bool) {
	docs, checked = map[string]string{}, map[string]bool{}
	for _, file := range files {
		var outer *ast.CommentGroup
		for node := range ast.Preorder(file.syntax) {
			switch n := node.(type) {
			case *ast.GenDecl:
				outer = n.Doc
			case *ast.TypeSpec:
				if _, ok := n.Type.(*ast.InterfaceType); ok {
					docs[file.qualify(n.Name)] = outer.Text() + n.Doc.Text()
				}
			case *ast.ValueSpec:
				if n.Names[0].Name == "_" && len(n.Values) > 0 {
					checked[file.qualify(n.Type)] = true
				}
			case *ast.CallExpr:
				checked[file.qualify(n.Fun)] = true
			}
		}
	}
	return docs, checked
}

// testedTypes returns the types of a type switch, or of a type assertion that does not panic. It
// skips the values of contexts, which extend no interface.
func testedTypes(node ast.Node) (types []ast.Expr) {
	var value ast.Expr
	switch n := node.(type) {
	case *ast.TypeSwitchStmt:
		for _, clause := range n.Body.List {
			types = append(types, clause.(*ast.CaseClause).List...)
		}
	case *ast.AssignStmt:
		if len(n.Lhs) == 2 && len(n.Rhs) == 1 {
			value = n.Rhs[0]
		}
	case *ast.ValueSpec:
		if len(n.Names) == 2 && len(n.Values) == 1 {
			value = n.Values[0]
		}
	}
	assertion, ok := value.(*ast.TypeAssertExpr)
	if !ok {
		return types
	}
	if call, ok := assertion.X.(*ast.CallExpr); ok {
		if method, ok := call.Fun.(*ast.SelectorExpr); ok && method.Sel.Name == "Value" {
			return nil
		}
	}
	return []ast.Expr{assertion.Type}
}

// onlyGetters reports whether an interface only selects the protobuf messages with certain fields.
func onlyGetters(literal *ast.InterfaceType) bool {
	return !slices.ContainsFunc(literal.Methods.List, func(m *ast.Field) bool {
		return len(m.Names) == 0 || !strings.HasPrefix(m.Names[0].Name, "Get")
	})
}

// qualify returns a name in the form "directory.Name", or "" if the expression is not a name.
func (f *goFile) qualify(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.Ident:
		return f.dir + "." + e.Name
	case *ast.SelectorExpr:
		for _, spec := range f.syntax.Imports {
			dir := strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module+"/")
			name := path.Base(dir)
			if spec.Name != nil {
				name = spec.Name.Name
			}
			if base, ok := e.X.(*ast.Ident); ok && base.Name == name {
				return dir + "." + e.Sel.Name
			}
		}
	}
	return ""
}

func TestLintReportsSilentOptionalInterfaces(t *testing.T) {
	const documented = "\n// It is optional.\n//\n// Without it, calls fail.\n"
	files := parseSources(t, map[string]string{
		"a/a.go": "package a" + documented + "type Good interface{ M() }" + documented + `type Unchecked interface{ M() }
			type Undocumented interface{ M() }
			func f() {
				_, _ = x.(Good)
				_, _ = x.(Unchecked)
				_, _ = x.(interface{ M() })
				switch x.(type) { case Undocumented, string: }
				_ = x.(Unchecked)
				_, _ = ctx.Value(key).(Unchecked)
				_, _ = x.(interface{ GetKey() []byte })
			}`,
		"a/a_test.go": "package a; var _ Unchecked = fake{}",
		"b/b.go":      `package b; import other "` + module + `/a"; var _ other.Good = x; var y = other.Undocumented(x)`,
	})
	requireProblems(t, checkExtensions(files), "a.Unchecked needs a compile-time check", "a.Undocumented needs a paragraph", "a name")
}
