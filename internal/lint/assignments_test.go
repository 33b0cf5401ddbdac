package lint

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"slices"
	"testing"
)

func TestNoAssignmentHidesInAnUnrelatedCondition(t *testing.T) {
	for _, problem := range checkAssignments(goFiles(t)) {
		t.Error(problem)
	}
}

// checkAssignments reports each if or switch that begins with a statement whose result it does not
// test, as in: if n.prepared = nil; committed {
func checkAssignments(files []*goFile) (problems []string) {
	for _, file := range files {
		if file.generated {
			continue
		}
		for node := range ast.Preorder(file.syntax) {
			init, conditions := header(node)
			if init != nil && !testsResult(init, conditions) {
				problems = append(problems, fmt.Sprintf("%s: give this statement its own line, because the condition does not test its result",
					file.positions.Position(init.Pos())))
			}
		}
	}
	return problems
}

// header returns the initial statement of an if or a switch, and the expressions that it tests.
func header(node ast.Node) (init ast.Stmt, conditions []ast.Expr) {
	switch n := node.(type) {
	case *ast.IfStmt:
		return n.Init, []ast.Expr{n.Cond}
	case *ast.SwitchStmt:
		if n.Tag != nil {
			conditions = append(conditions, n.Tag)
		}
		for _, clause := range n.Body.List {
			conditions = append(conditions, clause.(*ast.CaseClause).List...)
		}
		return n.Init, conditions
	}
	return nil, nil
}

// testsResult reports whether a condition mentions something that init assigns. A declaration
// always passes, because its variables exist only for the statement.
func testsResult(init ast.Stmt, conditions []ast.Expr) bool {
	var assigned []string
	switch s := init.(type) {
	case *ast.AssignStmt:
		if s.Tok == token.DEFINE {
			return true
		}
		for _, target := range s.Lhs {
			assigned = append(assigned, types.ExprString(target))
		}
	case *ast.IncDecStmt:
		assigned = append(assigned, types.ExprString(s.X))
	}
	for _, condition := range conditions {
		for node := range ast.Preorder(condition) {
			if part, ok := node.(ast.Expr); ok && slices.Contains(assigned, types.ExprString(part)) {
				return true
			}
		}
	}
	return false
}

func TestAssignmentCheckReportsOnlyUnrelatedConditions(t *testing.T) {
	files := parseSources(t, map[string]string{"a/a.go": `package a; func f() {
		if n.prepared = nil; committed {}
		switch count++; { case done: }
		if flush(); done {}
		if n.value, err = read(); err != nil {}
		switch n.state = next(); n.state { case 1: }
		if value := read(); done { use(value) }
	}`})
	requireProblems(t, checkAssignments(files), "a/a.go:2:", "a/a.go:3:", "a/a.go:4:")
}
