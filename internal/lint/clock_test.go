package lint

import (
	"go/ast"
	"slices"
	"testing"
)

// wallClockFiles may call UnixNano, because they report or store the time of day.
var wallClockFiles = []string{
	"feature/adopt/etcddir/v2.go",
	"feature/diagnostics/usage/journal.go",
	"feature/diagnostics/usage/heat.go",
	"feature/migrate/proxy/clients.go",
	"feature/migrate/proxy/proxy.go",
	"feature/migrate/proxy/turn.go",
	"mvcc/stats.go",
}

func TestDeadlinesUseTheMonotonicClock(t *testing.T) {
	for _, file := range ownFiles(t) {
		if file.test() || file.within("tests", "internal/timeutil") {
			continue
		}
		allowed, found := slices.Contains(wallClockFiles, file.path), false
		for node := range ast.Preorder(file.syntax) {
			if selector, ok := node.(*ast.SelectorExpr); ok && selector.Sel.Name == "UnixNano" {
				found = true
				if !allowed {
					t.Errorf("%s: UnixNano jumps with the wall clock; use internal/timeutil for deadlines and ages", file.positions.Position(node.Pos()))
				}
			}
		}
		if allowed && !found {
			t.Errorf("%s no longer calls UnixNano; remove it from wallClockFiles", file.path)
		}
	}
}
