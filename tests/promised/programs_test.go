package promised

import (
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// top is the root of the repository.
const top = "../.."

var update = flag.Bool("update", false, "write what released commits have")

// commits returns the released commits, oldest first.
func commits(t *testing.T) []string {
	t.Helper()
	list, err := os.ReadFile(filepath.Join(top, "tests/upgrade/released.txt"))
	require.NoError(t, err)
	all := strings.Fields(string(list))
	require.NotEmpty(t, all)
	return all
}

// TestPrograms checks that the generated package programs uses every name that a released commit
// exported. Compiling that package then proves that the current kvd still has those names.
func TestPrograms(t *testing.T) {
	exempt := readExceptions(t)
	others := dependencies(t)
	all := map[string]*uses{}
	for _, commit := range slices.Backward(commits(t)) {
		for name, p := range packagesOf(t, commit, others) {
			if all[name] == nil {
				all[name] = newUses(name)
			}
			all[name].addPackage(exempt, p)
		}
	}
	exempt.checkAllUsed(t, "go")
	written, err := filepath.Glob("programs/*.go")
	require.NoError(t, err)
	if *update {
		for _, file := range written {
			require.NoError(t, os.Remove(file))
		}
	}
	for _, u := range all {
		if len(u.lines) == 0 {
			continue
		}
		file := filepath.Join("programs", u.fileName())
		if *update {
			require.NoError(t, os.WriteFile(file, u.file(t), 0o644))
			continue
		}
		content, err := os.ReadFile(file)
		require.NoError(t, err, "make promised writes it")
		require.Equal(t, string(u.file(t)), string(content), "make promised brings %s up to date", file)
		written = slices.DeleteFunc(written, func(name string) bool { return name == file })
	}
	if !*update {
		require.Empty(t, written, "make promised removes files of packages that no released commit has")
	}
}
