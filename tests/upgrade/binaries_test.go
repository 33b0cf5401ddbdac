package upgrade

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/steady"
)

var (
	writeLevel  = flag.Uint("level", 0, "the compatibility `level` of the release that -commit names")
	writeCommit = flag.String("commit", "", "write the missing fixtures with the build of this released `commit`")
)

// today returns the build under test.
func today(t *testing.T) steady.Build {
	t.Helper()
	return build(t, "today's build", os.Getenv("KVD_TEST_BIN"), os.Getenv("KVD_TEST_KVCTL"))
}

// released is the build of a released commit.
func released(t *testing.T, commit string) steady.Build {
	t.Helper()
	dir := os.Getenv("KVD_TEST_RELEASED")
	return build(t, "the build of "+commit, filepath.Join(dir, commit, "kvd"), filepath.Join(dir, commit, "kvctl"))
}

func build(t *testing.T, name, kvd, kvctl string) steady.Build {
	t.Helper()
	if os.Getenv("KVD_TEST_RELEASED") == "" {
		t.Skip("needs the builds that `make test-upgrade` makes")
	}
	for _, path := range []string{kvd, kvctl} {
		require.FileExists(t, path)
	}
	return steady.Build{Name: name, Kvd: kvd, Kvctl: kvctl}
}

// commits returns the released commits, oldest first.
func commits(t *testing.T) []string {
	t.Helper()
	list, err := os.ReadFile("released.txt")
	require.NoError(t, err)
	all := strings.Fields(string(list))
	require.NotEmpty(t, all)
	return all
}
