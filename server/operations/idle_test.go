package operations

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

func TestIdleClusterIsPolledLessOften(t *testing.T) {
	var l idleBackoff
	now, view, uses := time.Unix(1, 0), &clusterstate.View{}, uint64(0)
	looks := func(d time.Duration) (n int) {
		for range d / balanceEvery {
			now = now.Add(balanceEvery)
			if l.due(now, view, uses) {
				n++
			}
		}
		return n
	}
	require.Equal(t, 13, looks(time.Minute+balanceEvery), "at each tick of the first minute")
	require.Equal(t, 10, looks(10*time.Minute), "then once a minute")
	uses++
	require.Equal(t, 12, looks(time.Minute), "a request ends the backoff")
	looks(time.Hour)
	view = &clusterstate.View{}
	require.Equal(t, 12, looks(time.Minute), "and so does a change of the cluster")
}

func TestOnlyManyReadsKeepTheBalancerRunning(t *testing.T) {
	var m readMeter
	now := time.Now()
	require.False(t, m.busy(now, 5000), "these reads may be old")
	require.False(t, m.busy(now.Add(2*time.Second), 5100))
	require.True(t, m.busy(now.Add(4*time.Second), 6000))
	require.False(t, m.busy(now.Add(4*time.Second), 6001))
}
