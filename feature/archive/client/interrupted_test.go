package client

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A rebuild to a point in time must read log files to find the revision, unlike a rebuild to the
// newest state. A storage failure during that lookup must fail the tenant too.
func TestRepeatedPointInTimeRebuildFailsOnStorageError(t *testing.T) {
	f, w := newFiles(t), newWorld(t)
	rebuild := Rebuild{At: at(100), NoBackup: true}
	require.NoError(t, w.rebuild(f, rebuild))
	clear(w.clusters["a"].limits) // simulate a rebuild that was interrupted before it set the limits
	f.unavailable = "kvd-tenants/a-"
	require.ErrorContains(t, w.rebuild(f, rebuild), "1 of 3 tenants failed")
}

// Stop must print its warnings even if the response to its last request is lost. A second run would
// find no backup, and so could not warn.
func TestBackupStopWarnsOfMissingChangesEvenIfResponseIsLost(t *testing.T) {
	stop := func(failAt int) (*world, error) {
		w := newWorld(t)
		w.clusters[""].settings = map[string]string{targetSetting: "file:///a", tenantsSetting: "on"}
		w.clusters["a"], w.down, w.failAt, w.loseResponse = newCluster("a"), "a", failAt, true
		return w, Stop(t.Context(), w.fleet(), w.say)
	}
	complete, err := stop(0)
	require.NoError(t, err)
	w, err := stop(complete.calls)
	require.ErrorContains(t, err, "may have ended")
	require.Empty(t, w.clusters[""].settings[targetSetting])
	require.Contains(t, strings.Join(w.said, "\n"), "Warning: tenant a: the last changes may be missing")
}
