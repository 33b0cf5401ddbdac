package main

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// fakeCluster records the member IDs of change requests. Two of its members share a name, and one
// member's name is another member's ID.
type fakeCluster struct {
	etcdserverpb.UnimplementedClusterServer
	etcdserverpb.UnimplementedMaintenanceServer
	mu      sync.Mutex
	changed []uint64
}

func (f *fakeCluster) change(id uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.changed = append(f.changed, id)
}

// takeChanged returns and clears the recorded member IDs.
func (f *fakeCluster) takeChanged() []uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed := f.changed
	f.changed = nil
	return changed
}

func (*fakeCluster) MemberList(context.Context, *etcdserverpb.MemberListRequest) (*etcdserverpb.MemberListResponse, error) {
	return &etcdserverpb.MemberListResponse{Header: &etcdserverpb.ResponseHeader{ClusterId: 7}, Members: []*etcdserverpb.Member{
		{ID: 0xabc, Name: "m1", PeerURLs: []string{"http://127.0.0.1:1"}},
		{ID: 0xdef, Name: "twin"},
		{ID: 0x123, Name: "twin"},
		{ID: 0x456, Name: "abc"},
		{ID: 0x789, Name: "cafe"},
		{ID: 0x999},
	}}, nil
}

func (f *fakeCluster) MemberRemove(_ context.Context, r *etcdserverpb.MemberRemoveRequest) (*etcdserverpb.MemberRemoveResponse, error) {
	f.change(r.ID)
	return &etcdserverpb.MemberRemoveResponse{Header: &etcdserverpb.ResponseHeader{}}, nil
}

func (f *fakeCluster) MemberPromote(_ context.Context, r *etcdserverpb.MemberPromoteRequest) (*etcdserverpb.MemberPromoteResponse, error) {
	f.change(r.ID)
	return &etcdserverpb.MemberPromoteResponse{Header: &etcdserverpb.ResponseHeader{}}, nil
}

func (f *fakeCluster) MemberUpdate(_ context.Context, r *etcdserverpb.MemberUpdateRequest) (*etcdserverpb.MemberUpdateResponse, error) {
	f.change(r.ID)
	return &etcdserverpb.MemberUpdateResponse{Header: &etcdserverpb.ResponseHeader{}}, nil
}

func (*fakeCluster) Status(context.Context, *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
	return &etcdserverpb.StatusResponse{Header: &etcdserverpb.ResponseHeader{MemberId: 0xabc}, Leader: 0xabc}, nil
}

func (f *fakeCluster) MoveLeader(_ context.Context, r *etcdserverpb.MoveLeaderRequest) (*etcdserverpb.MoveLeaderResponse, error) {
	f.change(r.TargetID)
	return &etcdserverpb.MoveLeaderResponse{Header: &etcdserverpb.ResponseHeader{}}, nil
}

func (f *fakeCluster) register(s *grpc.Server) {
	etcdserverpb.RegisterClusterServer(s, f)
	etcdserverpb.RegisterMaintenanceServer(s, f)
}

func TestMemberCommandsAcceptNameOrID(t *testing.T) {
	cluster := &fakeCluster{}
	endpoints := clitest.UnreachableEndpoint + "," + clitest.ServeAlso(t, nil, cluster.register)
	for _, row := range []struct {
		called string
		want   uint64
	}{
		{"m1", 0xabc},
		{"789", 0x789},
		{"cafe", 0x789},
		{"abc", 0xabc},   // an ID takes precedence over a name
		{"beef", 0xbeef}, // an unknown ID is passed on to the cluster
	} {
		for _, line := range []string{"member remove", "member promote", "member update --peer-urls=http://127.0.0.1:9", "move-leader"} {
			_, errs, code := kvctl(append(strings.Fields(line), "--endpoints", endpoints, row.called)...)
			require.Zero(t, code, "%s %s: %s", line, row.called, errs)
			require.Equal(t, []uint64{row.want}, cluster.takeChanged(), "%s %s", line, row.called)
		}
	}
	for called, want := range map[string]string{
		"twin": `2 members are named "twin", so specify the member ID: def (twin, ), 123 (twin, )`,
		"m2":   `there is no member "m2"; the members are abc (m1, http://127.0.0.1:1), def`,
		"":     `there is no member ""`,
	} {
		_, errs, code := kvctl("--endpoints", endpoints, "member", "remove", called)
		require.Equal(t, cobrautl.ExitBadArgs, code)
		require.Contains(t, errs, want)
	}
	require.Empty(t, cluster.takeChanged())
	_, errs, code := kvctl("--endpoints", endpoints, "member", "remove", "--if-exists", "m2")
	require.Zero(t, code, errs)
	require.Contains(t, errs, `Nothing to do: there is no member "m2"`)
	_, errs, code = kvctl("--endpoints", endpoints, "member", "remove", "--if-exists", "twin")
	require.Equal(t, cobrautl.ExitBadArgs, code, errs)
}

// versionedAdmin reports the versions of some of fakeCluster's members.
type versionedAdmin struct{ clitest.ShardAdmin }

func (*versionedAdmin) Versions(context.Context, *kvdpb.VersionsRequest) (*kvdpb.VersionsResponse, error) {
	return &kvdpb.VersionsResponse{Members: []*kvdpb.MemberVersion{
		{MemberId: 0xabc, Version: "v0.2.0", Connected: true}, {MemberId: 0xdef, Connected: true}, {MemberId: 0x123},
	}}, nil
}

func TestMemberListShowsVersions(t *testing.T) {
	address := clitest.ServeAlso(t, &versionedAdmin{}, (&fakeCluster{}).register)
	older := clitest.ServeAlso(t, &clitest.ShardAdmin{}, (&fakeCluster{}).register)
	const members = `{"header": {"cluster_id": %s}, "members": [{"ID": 2748, "name": "m1", "peerURLs": ["http://127.0.0.1:1"]%s},
		{"ID": 3567, "name": "twin"}, {"ID": 291, "name": "twin"}, {"ID": 1110, "name": "abc"}, {"ID": 1929, "name": "cafe"}, {"ID": 2457}]}`
	replace := func(cluster, version string) string {
		return strings.NewReplacer("%s}, \"members", cluster+"}, \"members", "]%s", "]"+version).Replace(members)
	}

	out, errs, code := kvctl("--endpoints", address, "member", "list", "-w", "json")
	require.Zero(t, code, errs)
	require.JSONEq(t, replace("7", `, "version": "v0.2.0"`), out)
	out, errs, code = kvctlProcess(t, "", "--endpoints", older, "member", "list", "-w", "json")
	require.Zero(t, code, errs)
	require.JSONEq(t, replace("7", ""), out)

	out, errs, code = kvctl("--endpoints", address, "member", "list", "-w", "json", "--hex")
	require.Zero(t, code, errs)
	require.Contains(t, out,
		`{"header":{"cluster_id":"7","member_id":"0"},"members":[{"ID":"abc","name":"m1","peerURLs":["http://127.0.0.1:1"],"version":"v0.2.0"},{"ID":"def","name":"twin"}`)

	out, errs, code = kvctl("--endpoints", address, "member", "list", "-w", "table")
	require.Zero(t, code, errs)
	require.Regexp(t, `ID .* STATUS .* IS LEARNER │ +VERSION`, out)
	require.Regexp(t, `abc │ +started │ +m1 │.* v0.2.0 │`, out)
	require.Regexp(t, `def │.* \(the first release\) │`, out)
	require.Regexp(t, `123 │.* \(no answer\) │`, out)

	for _, endpoint := range []string{address, older} {
		out, errs, code = kvctlProcess(t, "", "--endpoints", endpoint, "member", "list")
		require.Zero(t, code, errs)
		require.Contains(t, out, "abc, started, m1, http://127.0.0.1:1, , false\n", "the simple form stays")
	}
}
