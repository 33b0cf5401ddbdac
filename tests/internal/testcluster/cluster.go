package testcluster

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// New creates a cluster that is closed when the test ends, but starts no member. If o.Binary is
// empty, the members run Kvd, and the test fails if one of them prints a panic or a data race.
func New(t testing.TB, o cluster.Options) *cluster.Cluster {
	t.Helper()
	underTest := o.Binary == ""
	if underTest {
		o.Binary = Kvd.Path(t)
	}
	// The first call of TempDir registers the removal of all of the test's directories, and
	// cleanups run in reverse order. Members that write to one of them thus stop before that.
	t.TempDir()
	c, err := cluster.New(o)
	require.NoError(t, err)
	t.Cleanup(func() {
		failed := t.Failed()
		for _, m := range c.Members {
			if _, err := os.Stat(m.LogPath); errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if failed {
				t.Logf("end of the log of %s:\n%s", m.Name, m.LogTail(8<<10))
			}
			if underTest {
				checkNoCrash(t, m)
			}
		}
		require.NoError(t, c.Close())
	})
	return c
}

func checkNoCrash(t testing.TB, m *cluster.Member) {
	log := m.Log()
	for _, sign := range []string{"\npanic: ", "\nfatal error: ", "DATA RACE", "\ngoroutine "} {
		if i := strings.Index(log, sign); i >= 0 {
			t.Errorf("member %s printed %q:\n%.4000s", m.Name, sign, log[i:])
			return
		}
	}
}

// Start is like New, but also starts all members and waits until they are healthy.
func Start(t testing.TB, o cluster.Options) *cluster.Cluster {
	t.Helper()
	c := New(t, o)
	require.NoError(t, c.StartAll(Context(t)))
	return c
}

// InitialCluster returns the value of --initial-cluster for the given members.
func InitialCluster(members ...*cluster.Member) string {
	var parts []string
	for _, m := range members {
		parts = append(parts, m.Name+"="+m.PeerURL)
	}
	return strings.Join(parts, ",")
}

// Metric returns the sum of a counter or gauge over its labels and the given members.
func Metric(t testing.TB, name string, members ...*cluster.Member) float64 {
	t.Helper()
	sum, err := probe.Metric(Context(t), name, members...)
	require.NoError(t, err)
	return sum
}
