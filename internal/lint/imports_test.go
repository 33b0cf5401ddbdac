package lint

import (
	"path"
	"strings"
	"testing"
)

// layers orders the packages. A package may import the packages of its own entry and those of a
// higher-numbered layer. Two entries of the same layer must not import each other.
var layers = map[string]int{
	"internal/feature/migrate/client/e2e": -3, // tests, which Go's rule for internal packages keeps out of tests/

	"packaging":           -2,
	"tests":               -2,
	"cmd":                 -1,
	"internal/procedure":  0,
	"embed":               0,
	"direct":              0,
	"server":              1,
	"api":                 2,
	"internal/feature":    3,
	"api/check":           4,
	"api/limit":           4,
	"console":             4,
	"router":              4,
	"watch":               5,
	"lease":               6,
	"backup":              6,
	"auth":                8,
	"placement":           8,
	"shard":               8,
	"placement/authstate": 9,  // shared by auth and placement
	"shard/ownership":     10, // shared by auth, placement and shard
	"lease/lessor":        9,  // the lease work of shard owners
	"mvcc":                9,
	"multiraft":           9,
	"server/config":       10,
	"server/datadir":      9,
	"backup/datadir":      10,
	// The URL of a backup and its public keys are cluster settings.
	"backup/archive/seal":   11,
	"backup/archive/target": 11,
	"mvcc/keyspace":         11,
	"version":               12,
	"internal":              13, // small helpers
	"proto":                 14,
}

// layerOf returns the entry of layers that is the longest prefix of dir.
func layerOf(dir string) (name string, layer int, ok bool) {
	for name = dir; name != "."; name = path.Dir(name) {
		if layer, ok = layers[name]; ok {
			return name, layer, true
		}
	}
	return "", 0, false
}

// Every package may import the helpers in internal, so no helper may be assigned to a higher layer.
// internal/feature and internal/procedure are exempt, because they are not helpers. They are under
// internal only because several top-level packages import them.
func TestInternalHelperPackagesStayInLowestImportLayer(t *testing.T) {
	for name := range layers {
		if strings.HasPrefix(name, "internal/") && name != "internal/feature" && !strings.HasPrefix(name, "internal/procedure") {
			t.Errorf("%s must import only other helpers and proto: move it to the internal directory of the package that uses it", name)
		}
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
	"github.com/lni/": {"multiraft", "tests/promised/programs"},
	"github.com/cockroachdb/pebble": {
		"mvcc", "multiraft/logstore", "internal/disk/retryfs", "internal/disk/bufferedfs", "internal/disk/inventory", "internal/disk/pebblemem",
		"internal/disk/pebbleerase", "internal/disk/transfer", "tests/promised/programs",
	},
	"go.etcd.io/etcd/etcdctl/":        {"cmd/kvctl"},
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
