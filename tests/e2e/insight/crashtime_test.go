package insight

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/version"
)

// A key is written just before the member crashes. When the History service resolves a time during
// the outage to a revision, that revision must include the write.
func TestRevisionLookedUpByTimeIncludesLastWriteBeforeCrash(t *testing.T) {
	o := start(t, cluster.Options{Members: 1})
	ctx := testcluster.Context(t)
	require.Eventually(t, func() bool {
		resp, err := o.admin.Status(ctx, &kvdpb.StatusRequest{})
		return err == nil && version.Level(resp.Level) >= version.Level5
	}, testcluster.Timeout, 50*time.Millisecond)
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
