package admin

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestRateLimitUpdateChangesOnlyTheGivenFields(t *testing.T) {
	c, o := newCluster(t, 3)
	set := func(req *kvdpb.LimitSetRequest) (*kvdpb.Limit, error) { return o.SetLimit(t.Context(), req) }
	team := &kvdpb.LimitSetRequest{Name: "team", Prefix: []byte("/team/"), Writes: proto.Uint64(5)}
	_, err := set(team)
	require.NoError(t, err)
	// A concurrent change is applied first.
	c.before = func(*kvdpb.PlacementCommand) {
		c.before = nil
		stands := c.View().Limit("team")
		next := proto.CloneOf(stands)
		next.Bytes = 7
		c.do(clusterstate.Command(&kvdpb.ChangeLimit{Before: stands, After: next}))
	}
	got, err := set(&kvdpb.LimitSetRequest{Name: "team", Writes: proto.Uint64(0), Requests: proto.Uint64(9)})
	require.NoError(t, err)
	want := &kvdpb.Limit{Name: "team", Prefix: []byte("/team/"), Requests: 9, Bytes: 7}
	require.True(t, proto.Equal(want, got), "%v", got)
	require.True(t, proto.Equal(want, c.View().Limit("team")))

	for _, bad := range []*kvdpb.LimitSetRequest{
		{Name: "team", Requests: proto.Uint64(0), Bytes: proto.Uint64(0)},
		{Name: "other", Writes: proto.Uint64(1)},
		{Name: "", User: proto.String("x"), Writes: proto.Uint64(1)},
	} {
		_, err := set(bad)
		require.Equal(t, codes.InvalidArgument, status.Code(err), "%v", err)
	}
	require.NoError(t, o.RemoveLimit(t.Context(), "team"))
	require.Equal(t, codes.NotFound, status.Code(o.RemoveLimit(t.Context(), "team")))
	require.Empty(t, c.View().Limits())
}

func TestResentSettingChangeDoesNotOverwriteALaterOne(t *testing.T) {
	c, o := newCluster(t, 3)
	limit := func(writes uint64) error {
		_, err := o.SetLimit(t.Context(), &kvdpb.LimitSetRequest{Name: "team", Prefix: []byte("/"), Writes: &writes})
		return err
	}
	c.afterLostResponse = func() {}
	require.NoError(t, limit(1))
	c.afterLostResponse = func() { require.NoError(t, limit(3)) }
	require.ErrorContains(t, limit(2), "cannot determine")
	require.EqualValues(t, 3, c.View().Limit("team").Writes)

	setting := func(name, value string) error {
		_, err := o.ChangeSetting(t.Context(), name, value, false)
		return err
	}
	c.afterLostResponse = func() { require.NoError(t, setting("repair", "off")) }
	require.NoError(t, setting("replicas", "1"), "another setting changed")
	c.afterLostResponse = func() { require.NoError(t, setting("replicas", "3")) }
	require.ErrorContains(t, setting("replicas", "2"), "cannot determine")
	require.EqualValues(t, 3, c.View().Settings.GetReplicas())

	// The first attempt lost against another change, so it is safe to try again.
	c.before = func(*kvdpb.PlacementCommand) {
		c.before = nil
		require.NoError(t, setting("repair", "on"))
		c.afterLostResponse = func() {}
	}
	require.NoError(t, setting("replicas", "2"))
	require.EqualValues(t, 2, c.View().Settings.GetReplicas())
}
