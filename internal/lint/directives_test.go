package lint

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// linkedSymbols lists, by directory, the private symbols of dependencies that kvd uses through
// a linkname directive. The compiler does not check their types, so an upgrade can break them
// silently. This list may only shrink.
var linkedSymbols = map[string][]string{
	"internal/pebbleutil": {
		"github.com/cockroachdb/pebble/v2.(*DB).freeMemTable",
		"github.com/cockroachdb/pebble/v2/internal/manual.GetMetrics",
	},
	"multiraft/inside": {
		"github.com/lni/dragonboat/v4.(*NodeHost).sendTickMessage",
		"github.com/lni/dragonboat/v4.(*engine).setAllStepReady",
		"github.com/lni/dragonboat/v4.(*engine).setApplyReady",
		"github.com/lni/dragonboat/v4.(*engine).setCCIReady",
		"github.com/lni/dragonboat/v4.(*engine).setRecoverReady",
		"github.com/lni/dragonboat/v4.(*readyShard).setShardReady",
		"github.com/lni/dragonboat/v4.incomingProposalsMaxLen",
		"github.com/lni/dragonboat/v4.incomingReadIndexMaxLen",
		"github.com/lni/dragonboat/v4.nodeReloadInterval",
		"github.com/lni/dragonboat/v4.pendingProposalShards",
		"github.com/lni/dragonboat/v4.receiveQueueLen",
		"github.com/lni/dragonboat/v4.streamConnections",
		"github.com/lni/dragonboat/v4.syncTaskInterval",
		"github.com/lni/dragonboat/v4/internal/raft.entrySliceSize",
		"github.com/lni/dragonboat/v4/internal/raft.maxEntrySize",
		"github.com/lni/dragonboat/v4/internal/raft.minEntrySliceSize",
		"github.com/lni/dragonboat/v4/internal/transport.sendQueueLen",
	},
	"tests/internal/whole": {
		"github.com/lni/dragonboat/v4/internal/server.finalizeLock",
		"runtime.startingStackSize",
		"testing.coverReport",
	},
}

func TestNoNewLinknameAndNoNorace(t *testing.T) {
	for _, problem := range checkDirectives(goFiles(t), linkedSymbols) {
		t.Error(problem)
	}
}

func checkDirectives(files []*goFile, allowed map[string][]string) (problems []string) {
	used := map[string][]string{}
	for _, file := range files {
		for _, group := range file.syntax.Comments {
			for _, comment := range group.List {
				position := file.positions.Position(comment.Pos())
				switch words := strings.Fields(comment.Text); words[0] {
				case "//go:norace":
					problems = append(problems, fmt.Sprintf("%s: go:norace hides accesses from the race detector: synchronize them", position))
				case "//go:linkname":
					symbol := words[len(words)-1]
					used[file.dir] = append(used[file.dir], symbol)
					if !slices.Contains(allowed[file.dir], symbol) {
						problems = append(problems, fmt.Sprintf("%s: new go:linkname to %s: use a public API", position, symbol))
					}
				}
			}
		}
	}
	for dir, symbols := range allowed {
		for _, symbol := range symbols {
			if !slices.Contains(used[dir], symbol) {
				problems = append(problems, fmt.Sprintf("%s no longer uses %s: remove it from linkedSymbols", dir, symbol))
			}
		}
	}
	return problems
}

func TestDirectiveCheckReportsNoraceAndNewOrUnusedLinknames(t *testing.T) {
	files := parseSources(t, map[string]string{
		"a/a.go": "package a\n//go:linkname x lib.old\n//go:linkname y lib.added\n//go:norace\n// go:norace in prose",
		"b/b.go": "package b\n//go:linkname x lib.old",
	})
	requireProblems(t, checkDirectives(files, map[string][]string{"a": {"lib.old", "lib.removed"}}),
		"a/a.go:3:1: new go:linkname", "a/a.go:4:1: go:norace", "b/b.go:2:1: new go:linkname", "a no longer uses lib.removed")
}
