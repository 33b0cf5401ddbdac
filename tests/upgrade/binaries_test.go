package upgrade

import (
	"flag"
	"os"
	"testing"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
)

var (
	writeLevel  = flag.Uint("level", 0, "the compatibility `level` of the release that -commit names")
	writeCommit = flag.String("commit", "", "write the missing fixtures with the build of this released `commit`")
)

// today returns the build under test.
func today(t *testing.T) steady.Build {
	t.Helper()
	if os.Getenv("KVD_TEST_RELEASED") == "" {
		t.Skip("only with make test-upgrade")
	}
	return steady.Build{Name: "today's build", Kvd: testcluster.Kvd.Path(t), Kvctl: testcluster.Kvctl.Path(t)}
}

// released returns the build of a released commit.
func released(t *testing.T, commit string) steady.Build {
	t.Helper()
	kvd, kvctl := testcluster.Released(t, commit)
	return steady.Build{Name: "the build of " + commit, Kvd: kvd, Kvctl: kvctl}
}
