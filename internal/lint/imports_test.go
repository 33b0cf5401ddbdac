package lint

import (
	"path"
	"strings"
	"testing"
)

// layers orders the packages, from the top. A package belongs to the entry that matches its longest
// prefix. It may import the packages of its own entry and those of a later layer. Two entries of
// the same layer must not import each other.
var layers = [][]string{
	{"internal/feature/migrate/client/e2e"}, // tests, which Go's rule for internal packages keeps out of tests/
	{"packaging", "tests"},
	{"cmd"},
	{"internal/feature/*/cli"},
	{"internal/cli"},
	{"internal/feature/*/client", "embed", "direct"},
	{"server", "router/undo"}, // router/undo only has aliases
	{"api"},

	// The features, and what they use of the server and the API.
	{"internal/feature/*/node"},
	{"internal/feature/*/service", "server/safety", "api/usage"},
	{"internal/admission"},
	{"internal/feature/history/node", "api/busy"},
	{"internal/feature"},
	{"api/check", "api/heat", "api/limit", "console", "server/space"},

	// The store.
	{"router"},
	{"watch"},
	{"lease", "backup"},
	{"auth", "placement", "shard"},
	{"internal/store/scheduler"},
	{"placement/scheduling", "placement/seating"},
	{"placement/clusterstate"},
	{"placement/balance", "placement/clustertest"},
	{"internal/store/coordinator"},
	{"internal/store/overlay"},
	{"shard/eval", "shard/command"},
	{"placement/authstate", "lease/lessor", "mvcc", "multiraft"},
	{"shard/ownership", "server/config", "backup/datadir"},
	{"mvcc/keyspace", "backup/archive/seal", "backup/archive/target"}, // a backup's URL and keys are cluster settings
	{"version"},

	// The helpers.
	{"internal/store/eventlog"},
	{"internal/disk", "internal/net", "internal/store"},
	{"internal/admission/*"},
	{"internal/admission/pressure"},
	{"internal/request", "internal/testutil", "internal/lint"},
	{"internal/base"},
	{"proto"},
}

// layerOf returns the entry of layers that matches the longest prefix of dir, and its layer. An
// exact entry takes precedence over a pattern.
func layerOf(dir string) (entry string, layer int, ok bool) {
	for ; dir != "." && !ok; dir = path.Dir(dir) {
		for i, patterns := range layers {
			for _, pattern := range patterns {
				if pattern == dir {
					return pattern, i, true
				}
				if matches, _ := path.Match(pattern, dir); matches {
					entry, layer, ok = pattern, i, true
				}
			}
		}
	}
	return entry, layer, ok
}

func TestInternalHasAtMostTenFolders(t *testing.T) {
	folders := map[string]bool{}
	for _, file := range goFiles(t) {
		if dir, ok := strings.CutPrefix(file.dir, "internal/"); ok {
			folder, _, _ := strings.Cut(dir, "/")
			folders[folder] = true
		}
	}
	if len(folders) > 10 {
		t.Errorf("internal has %d folders: put the new package into an existing one", len(folders))
	}
}

func TestImportsFollowLayerOrder(t *testing.T) {
	for _, file := range ownFiles(t) {
		from, layer, ok := layerOf(file.dir)
		if !ok {
			t.Errorf("%s: the directory has no layer: add it to internal/lint/imports_test.go", file.path)
			continue
		}
		for imported, position := range file.imports(t) {
			dir, ours := strings.CutPrefix(imported, module+"/")
			if !ours {
				continue
			}
			switch to, below, ok := layerOf(dir); {
			case !ok:
				t.Errorf("%s: imports %s, which has no layer", position, dir)
			case to != from && below <= layer:
				t.Errorf("%s: %s must not import %s, which is not in a lower layer", position, from, to)
			}
		}
	}
}

// onlyImporters names, for a dependency, the directories that may import it. Tests may use its test
// doubles anywhere.
var onlyImporters = map[string][]string{
	"github.com/lni/": {"multiraft"},
	"github.com/cockroachdb/pebble": {
		"mvcc", "multiraft/logstore", "internal/disk",
	},
	"go.etcd.io/etcd/etcdctl/":        {"cmd/kvctl", "internal/cli", "internal/feature"},
	"github.com/minio/":               {"backup/archive/store"},
	"filippo.io/age":                  {"backup/archive/seal"},
	"github.com/anishathalye/":        {"tests"},
	"go.etcd.io/etcd/server/v3/embed": {"tests"},
}

func TestRestrictedDependenciesAreImportedOnlyByAllowedPackages(t *testing.T) {
	for _, file := range goFiles(t) {
		for path, position := range file.imports(t) {
			for prefix, owners := range onlyImporters {
				if !strings.HasPrefix(path, prefix) || file.test() {
					continue
				}
				if !file.within(owners...) {
					t.Errorf("%s: only %s may import %s", position, strings.Join(owners, " and "), path)
				}
			}
		}
	}
}
