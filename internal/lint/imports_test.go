package lint

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// folders orders the top-level folders. A package may import the packages of its own folder, and
// those of the folders in later rows.
var folders = [][]string{
	{"tests", "packaging"},
	{"cmd"},
	{"embed", "direct"},
	{"server"},
	{"api"},
	{"feature"},
	{"admission", "console"},
	{"router"},
	{"watch", "lease", "backup"},
	{"auth"},
	{"placement"},
	{"shard"},
	{"multiraft", "mvcc"},
	{"datadir", "config"},
	{"version"},
	{"internal"},
	{"proto"},
}

// topFolder returns the first element of a path.
func topFolder(path string) string {
	top, _, _ := strings.Cut(path, "/")
	return top
}

func TestImportsPointDownward(t *testing.T) {
	for _, problem := range checkImports(t, goFiles(t)) {
		t.Error(problem)
	}
}

// checkImports reports the imports that break the order of folders.
func checkImports(t *testing.T, files []*goFile) (problems []string) {
	row := func(folder string) int {
		return slices.IndexFunc(folders, func(row []string) bool { return slices.Contains(row, folder) })
	}
	for _, file := range files {
		from := topFolder(file.dir)
		if row(from) < 0 {
			problems = append(problems, fmt.Sprintf("%s: add the folder %s to internal/lint/imports_test.go", file.path, from))
			continue
		}
		for imported, position := range file.imports(t) {
			dir, ours := strings.CutPrefix(imported, module+"/")
			to := topFolder(dir)
			if ours && to != from && row(to) <= row(from) {
				problems = append(problems, fmt.Sprintf("%s: %s must not import %s, which is not below it", position, from, to))
			}
		}
	}
	return problems
}

func TestImportCheckReportsUpwardAndSidewaysImports(t *testing.T) {
	importing := func(dir string) string { return fmt.Sprintf("package a; import %q", module+"/"+dir) }
	files := parseSources(t, map[string]string{
		"shard/down.go":        importing("mvcc/keyspace"),
		"shard/txn/within.go":  importing("shard/latch"),
		"internal/a/up.go":     importing("version"),
		"mvcc/sideways.go":     importing("multiraft"),
		"unlisted/unlisted.go": "package a",
	})
	requireProblems(t, checkImports(t, files), "internal must not import version", "mvcc must not import multiraft", "add the folder unlisted")
}

// onlyImporters names, for a dependency, the directories that may import it. Tests may use its test
// doubles anywhere.
var onlyImporters = map[string][]string{
	"github.com/lni/":                 {"multiraft"},
	"github.com/cockroachdb/pebble":   {"mvcc", "multiraft/logstore", "internal/diskfs", "internal/pebbleutil", "internal/transfer"},
	"go.etcd.io/etcd/etcdctl/":        {"cmd/kvctl"},
	"github.com/minio/":               {"feature/archive/store"},
	"filippo.io/age":                  {"config/backuptarget"},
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
