package lint

import (
	"go/ast"
	"slices"
	"testing"
)

// wallClockFiles may call UnixNano, because they report or store the time of day.
var wallClockFiles = []string{
	"api/heat/journal.go",
	"api/heat/recorder.go",
	"internal/feature/migrate/client/proxy/clients.go",
	"internal/feature/migrate/client/proxy/proxy.go",
	"internal/feature/migrate/client/proxy/turn.go",
	"mvcc/stats.go",
}

func TestDeadlinesUseTheMonotonicClock(t *testing.T) {
	for _, file := range ownFiles(t) {
		if file.test() || file.within("tests", "internal/base/monotime") {
			continue
		}
		allowed, found := slices.Contains(wallClockFiles, file.path), false
		for node := range ast.Preorder(file.syntax) {
			if selector, ok := node.(*ast.SelectorExpr); ok && selector.Sel.Name == "UnixNano" {
				found = true
				if !allowed {
					t.Errorf("%s: UnixNano jumps with the wall clock; use internal/base/monotime for deadlines and ages", file.positions.Position(node.Pos()))
				}
			}
		}
		if allowed && !found {
			t.Errorf("%s no longer calls UnixNano; remove it from wallClockFiles", file.path)
		}
	}
}
