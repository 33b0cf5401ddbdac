package pressure

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCPUWaitAddsUpAllThreadsAndNeverFalls(t *testing.T) {
	root, now := t.TempDir()+"/", time.Now()
	var w threadWaits
	read := func() time.Duration {
		now = now.Add(threadsInterval)
		return w.read(root, now)
	}
	set := func(task, text string) {
		writeFiles(t, root, map[string]string{"proc/self/task/" + task + "/schedstat": text})
	}
	require.Zero(t, read(), "the system has no such files")
	set("1", "900 100 7\n")
	set("2", "900 20 7\n")
	require.EqualValues(t, 120, read())

	require.NoError(t, os.RemoveAll(root+"proc/self/task/1"))
	set("2", "nonsense")
	require.EqualValues(t, 120, read())
	set("2", "950 25 8\n")
	require.EqualValues(t, 125, read(), "an unreadable file does not make a thread count twice")
}

func TestStallCountsOverlappingWaitsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Stall
		for _, change := range []func(){s.Begin, s.Begin, s.End, s.End, s.Begin} {
			change()
			time.Sleep(time.Second)
		}
		require.Equal(t, 4*time.Second, s.Total())
	})
}
