package api

import (
	"context"
	"encoding/json"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

func TestShardAdminRPCsCallBackendAndReturnItsResults(t *testing.T) {
	f := newFixture(t, nil)
	ctx := context.Background()
	admin := kvdpb.NewShardAdminClient(f.client.ActiveConnection())
	owner, err := admin.Transfer(ctx, &kvdpb.ShardTransferRequest{Id: 4, MemberId: 6})
	require.NoError(t, err)
	require.EqualValues(t, 6, owner.OwnerMemberId)
	require.Equal(t, "transfer 4 to 6", f.operations.requested)
	moved, err := admin.Move(ctx, &kvdpb.ShardMoveRequest{Id: 4, FromMemberId: 5, ToMemberId: 7, NoWait: true})
	require.NoError(t, err)
	require.EqualValues(t, 9, moved.ReplicaId)
	require.Equal(t, "move 4 from 5 to 7 false", f.operations.requested)
	_, err = admin.Move(ctx, &kvdpb.ShardMoveRequest{Id: 4, FromMemberId: 5, ToMemberId: 5})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
	rebuilt, err := admin.Rebuild(ctx, &kvdpb.ShardRebuildRequest{Id: 4, NoWait: true})
	require.NoError(t, err)
	require.EqualValues(t, 6, rebuilt.MemberId)
	require.EqualValues(t, 10, rebuilt.ReplicaId)
	require.Equal(t, "rebuild 4 on 0 false", f.operations.requested)
	cancelled, err := admin.Cancel(ctx, &kvdpb.ShardCancelRequest{Id: 4})
	require.NoError(t, err)
	require.Equal(t, "a move", cancelled.Cancelled)
	decided, err := admin.Rebalance(ctx, &kvdpb.RebalanceRequest{})
	require.NoError(t, err)
	require.Equal(t, []string{"split shard 4"}, decided.Decisions)
	_, err = admin.MoveLeader(ctx, &kvdpb.MoveLeaderRequest{MemberId: 6})
	require.NoError(t, err)
	require.Equal(t, "lead 6", f.operations.requested)
	all, err := admin.Settings(ctx, &kvdpb.SettingsRequest{})
	require.NoError(t, err)
	require.Equal(t, "replicas", all.Settings[0].Name)
	require.Equal(t, all.Settings[0].Default, all.Settings[0].Value)
	changed, err := admin.ChangeSetting(ctx, &kvdpb.ChangeSettingRequest{Name: "replicas", Value: "5"})
	require.NoError(t, err)
	require.Equal(t, "5", changed.Setting.Value)
	require.True(t, changed.Setting.Set)

	f.operations.err = status.Error(codes.FailedPrecondition, "kvd: shard 4 is busy")
	for _, err := range []error{
		second(admin.Transfer(ctx, &kvdpb.ShardTransferRequest{Id: 4})),
		second(admin.Move(ctx, &kvdpb.ShardMoveRequest{Id: 4, ToMemberId: 1})),
		second(admin.Rebuild(ctx, &kvdpb.ShardRebuildRequest{Id: 4, MemberId: 6})),
		second(admin.Cancel(ctx, &kvdpb.ShardCancelRequest{Id: 4})),
		second(admin.Rebalance(ctx, &kvdpb.RebalanceRequest{})),
		second(admin.Settings(ctx, &kvdpb.SettingsRequest{})),
	} {
		require.Equal(t, f.operations.err.Error(), err.Error())
	}
}

// The admin service reports each member's version, and /version reports this member's.
func TestVersionsRPCAndEndpointReportKVDVersions(t *testing.T) {
	f := newFixture(t, func(c *Config) {
		sources := isReady
		sources.Versions = func(context.Context) placement.Levels {
			return placement.Levels{Level: 1, HeldBack: "a reason", Members: []placement.MemberLevel{
				{Member: &kvdpb.Member{Id: 5, Name: "five"}, Version: "v9", Newest: 2, Recorded: 1},
				{Member: &kvdpb.Member{Id: 6, Name: "six"}, Err: context.Canceled},
			}}
		}
		withShardAdmin(c, sources, &fakeOperations{})
	})
	defer http.DefaultClient.CloseIdleConnections()
	all, err := kvdpb.NewShardAdminClient(f.client.ActiveConnection()).Versions(t.Context(), &kvdpb.VersionsRequest{})
	require.NoError(t, err)
	want := &kvdpb.VersionsResponse{Level: 1, HeldBack: "a reason", Members: []*kvdpb.MemberVersion{
		{MemberId: 5, Name: "five", Version: "v9", NewestLevel: 2, StampedLevel: 1, Connected: true}, {MemberId: 6, Name: "six"}}}
	require.True(t, proto.Equal(want, all), "%v", all)
	resp, err := http.Get("http://" + f.addr + "/version")
	require.NoError(t, err)
	defer resp.Body.Close()
	page := map[string]any{}
	require.NoError(t, json.NewDecoder(resp.Body).Decode(&page))
	require.Equal(t, map[string]any{"etcdserver": version.Etcd(), "etcdcluster": version.Cluster(), "storage": version.Cluster(),
		"kvd": version.Version, "kvd_level": 10.0}, page)
}

func second[T any](_ T, err error) error { return err }
