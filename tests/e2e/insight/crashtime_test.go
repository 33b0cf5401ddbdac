package insight

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// A key is written just before the member crashes. When the History service resolves a time during
// the outage to a revision, that revision must include the write.
func TestRevisionLookedUpByTimeIncludesLastWriteBeforeCrash(t *testing.T) {
	o := start(t, cluster.Options{Members: 1})
	ctx := testcluster.Context(t)
	put, err := o.cli.Put(ctx, "k", "v")
	require.NoError(t, err)
	require.NoError(t, o.Members[0].Kill())
	outage := &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: time.Now().UnixMilli()}
	require.NoError(t, o.StartAll(ctx))

	history := kvdpb.NewHistoryClient(o.cli.ActiveConnection())
	require.Eventually(t, func() bool {
		resp, err := history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: outage})
		return err == nil && len(resp.Moments) == 1 && resp.Moments[0].Revision >= put.Header.Revision
	}, testcluster.Timeout, 50*time.Millisecond)
}

// The leader is paused right after a write, and another member takes over. A time between the pause
// and the failover must include the write.
func TestRevisionLookedUpByTimeIncludesLastWriteBeforeLeaderIsPaused(t *testing.T) {
	o := start(t, cluster.Options{Members: 3})
	ctx := testcluster.Context(t)
	require.Eventually(t, func() bool {
		resp, err := kvdpb.NewHistoryClient(o.cli.ActiveConnection()).Reach(ctx, &kvdpb.HistoryReachRequest{})
		return err == nil && resp.Timed != nil
	}, testcluster.Timeout, 50*time.Millisecond)
	i := slices.IndexFunc(o.Members, func(m *cluster.Member) bool {
		status, err := o.cli.Status(ctx, m.ClientURL)
		return err == nil && status.Leader == status.Header.MemberId
	})
	require.GreaterOrEqual(t, i, 0)
	leader := o.Members[i]
	history := kvdpb.NewHistoryClient(testcluster.Client(t, o.Cluster, o.Members[(i+1)%3]).ActiveConnection())
	put, err := o.cli.Put(ctx, "k", "v")
	require.NoError(t, err)
	require.NoError(t, leader.Pause())
	defer func() { require.NoError(t, leader.Resume()) }()
	paused := &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: time.Now().Add(time.Second).UnixMilli()}

	var resp *kvdpb.HistoryResolveResponse
	require.Eventually(t, func() bool {
		resp, err = history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: paused})
		return err == nil
	}, testcluster.Timeout, 50*time.Millisecond)
	require.Len(t, resp.Moments, 1)
	require.GreaterOrEqual(t, resp.Moments[0].Revision, put.Header.Revision)
}
