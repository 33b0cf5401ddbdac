package healthcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Endpoints of different clusters are an error, because the status would cover only one of them.
func TestStatusRejectsEndpointsOfDifferentClusters(t *testing.T) {
	start := func(cluster uint64) string {
		member := &clitest.Member{Response: clitest.MemberStatus(1, 1, 1)}
		member.Response.Header.ClusterId = cluster
		return clitest.ServeAlso(t, &clitest.StatusServer{Response: clitest.HealthyStatus()}, func(s *grpc.Server) {
			etcdserverpb.RegisterMaintenanceServer(s, member)
		})
	}
	one, same, other := start(0xa), start(0xa), start(0xb)
	_, errs, code := kvctl("--endpoints", one+","+same+","+clitest.UnreachableEndpoint, "status")
	require.Zero(t, code, errs)
	out, errs, code := kvctl("--endpoints", one+","+other, "status")
	require.Equal(t, cobrautl.ExitBadConnection, code)
	require.Empty(t, out)
	require.Contains(t, errs, "2 different clusters")
	require.Contains(t, errs, "cluster b: --endpoints "+other)
}

func TestStatusPrintsClusterHealthAndExitsOneOnProblems(t *testing.T) {
	well := clitest.HealthyStatus()
	address := clitest.Serve(t, &clitest.StatusServer{Response: well})
	out, errs, code := kvctl("--endpoints", address, "status")
	require.Zero(t, code, errs)
	require.Equal(t, `
The cluster is well.

Leader  m1; 3 of 3 voting members are up
Level   1
Shards  5: 5 serving
Alarms  none
Doing   idle

MEMBER  STATE           VERSION  OWNS  REPLICAS  STORE   DISK FREE    CERTIFICATES
m\x1b2  down 30 s       ?        0     5         ?       ?            ?
m1      up 2 h, leader  1.2      5     5         1.0 MB  50 GB (50%)  10 days left
m3      up              ?        0     0         ?       ?            ?
`, "\n"+out)

	well.StandbyFor = "http://old\n:2379"
	out, errs, code = kvctl("--endpoints", address, "status")
	require.Zero(t, code, errs)
	require.Contains(t, out, "Standby  of http://old\\n:2379, which accepts the writes; see kvctl migrate status\n")

	ill := clitest.HealthyStatus()
	ill.Problems = []*kvdpb.Problem{{Kind: kvdpb.Problem_MEMBER_DOWN, What: "m\n2 is down", Advice: "start it", Command: "kvctl member remove abc"}}
	address = clitest.Serve(t, &clitest.StatusServer{Response: ill})
	out, errs, code = kvctl("--endpoints", address, "status")
	require.Equal(t, cobrautl.ExitError, code)
	require.Empty(t, errs, "what is wrong was said")
	require.Contains(t, out, "NOT WELL")
	require.Contains(t, out, "! m\\n2 is down\n  next: start it:\n        kvctl member remove abc\n")

	out, _, code = kvctl("--endpoints", address, "status", "-w", "json")
	require.Equal(t, cobrautl.ExitError, code)
	var got struct {
		Problems []struct{ Kind, Command string }
	}
	require.NoError(t, json.Unmarshal([]byte(out), &got))
	require.Equal(t, "MEMBER_DOWN", got.Problems[0].Kind)
}

// kvctl status uses the response of a healthy member even if other endpoints are partitioned,
// frozen or not kvd.
func TestStatusQueriesAllEndpoints(t *testing.T) {
	cut := clitest.HealthyStatus()
	cut.VotersUp, cut.Problems = 1, []*kvdpb.Problem{{What: "no majority"}}
	alone, silent := clitest.Serve(t, &clitest.StatusServer{Response: cut}), clitest.Serve(t, &clitest.StatusServer{Silent: true})
	etcd, well := clitest.Serve(t, &clitest.ShardAdmin{}), clitest.Serve(t, &clitest.StatusServer{Response: clitest.HealthyStatus()})
	refused := clitest.Serve(t, &clitest.StatusServer{Err: status.Error(codes.PermissionDenied, "etcdserver: permission denied")})
	leaderless := clitest.Serve(t, &clitest.StatusServer{Err: status.Error(codes.Unavailable, "etcdserver: no leader: this member reaches no majority")})
	for _, row := range []struct {
		endpoints []string
		code      int
		want      string
	}{
		{[]string{alone, silent, etcd, refused, "127.0.0.1:1", well}, 0, "The cluster is well"},
		{[]string{silent, alone, "127.0.0.1:1"}, 1, "no majority"},
		{[]string{etcd, "127.0.0.1:1"}, 2, "is not kvd"},
		{[]string{refused, etcd}, 2, "permission denied"},
		{[]string{"127.0.0.1:1", leaderless}, 2, "reaches no majority"},
		{[]string{"127.0.0.1:1"}, 2, "connection refused"},
	} {
		out, errs, code := kvctl("--endpoints", strings.Join(row.endpoints, ","), "status")
		require.Equal(t, row.code, code, "%s%s", out, errs)
		require.Contains(t, out+errs, row.want)
	}
	_, _, code := kvctl("--endpoints", well, "status", "-w", "fields")
	require.Equal(t, cobrautl.ExitBadFeature, code)
}

func TestStatusWatchRedrawsUntilInterrupted(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	drawn := 0
	var out bytes.Buffer
	err := output.Redraw(ctx, &out, func(_ context.Context, w io.Writer) error {
		if drawn++; drawn == 2 {
			cancel()
		}
		_, err := w.Write([]byte("screen\n"))
		return err
	})
	require.NoError(t, err)
	require.Equal(t, 2, drawn)
	require.Equal(t, "screen\n", out.String(), "what was interrupted is not shown, and only terminals are cleared")
}

func TestTopListsBusiestShardsAndPrefixes(t *testing.T) {
	busy := clitest.HealthyStatus()
	busy.Problems = []*kvdpb.Problem{{What: "anything"}}
	busy.BusiestShards = []*kvdpb.ShardTraffic{{
		Shard: 7, End: []byte("m"), OwnerMemberName: "m1", OwnerMemberId: 1, Traffic: &kvdpb.Traffic{Reads: 1234.5, Writes: 1},
	}}
	busy.BusiestPrefixes = []*kvdpb.PrefixTraffic{{Prefix: []byte("a\x00/"), Traffic: &kvdpb.Traffic{Writes: 20}}}
	address := clitest.Serve(t, &clitest.StatusServer{Response: busy})
	out, errs, code := kvctl("--endpoints", address, "top")
	require.Zero(t, code, errs)
	require.Equal(t, `
READS/S  WRITES/S  SHARD  START    END  OWNER
1234     1.0       7      (start)  m    m1

READS/S  WRITES/S  PREFIX
0        20        "a\x00/"

READS/S  WRITES/S  CLIENT
(no recent requests)
`, "\n"+out)
	_, errs, code = kvctl("--endpoints", address, "top", "--limit=1001")
	require.Equal(t, cobrautl.ExitBadArgs, code)
	require.Contains(t, errs, "between 1 and 1000")
}

func TestStatusShowsZones(t *testing.T) {
	s := clitest.HealthyStatus()
	for _, show := range []func(io.Writer, *kvdpb.StatusResponse) error{showStatus, showConditionJSON} {
		var out strings.Builder
		require.NoError(t, show(&out, s))
		require.NotContains(t, strings.ToLower(out.String()), "zone", "who has no zones sees nothing of them")
	}
	s.Zones = &kvdpb.Zones{Advice: "have the cluster look now", Command: "kvctl shard rebalance", Each: []*kvdpb.ZoneStatus{
		{Name: "east", MemberIds: []uint64{0xdef, 1}, StopsCluster: true, StopsShards: 5},
		{Name: "north", MemberIds: []uint64{0x77}, StopsShards: 2},
		{Name: "west", MemberIds: []uint64{0x78}},
	}}
	var out strings.Builder
	require.NoError(t, showStatus(&out, s))
	require.Contains(t, out.String(), `

ZONE   MEMBERS  ITS LOSS WOULD STOP
east   m1, m3   the whole cluster
north  77       2 of 5 shards
west   78       nothing
  next: have the cluster look now:
        kvctl shard rebalance
`)
}

func TestStatusShowsIncarnation(t *testing.T) {
	var out strings.Builder
	showCluster(&out, &kvdpb.StatusResponse{Incarnation: 0xabc})
	require.Contains(t, out.String(), "incarnation 0000000000000abc\n")
}

func TestStoreColumnCountsTenants(t *testing.T) {
	s := clitest.HealthyStatus()
	s.Members[0].TenantBytes = 41e6
	var out bytes.Buffer
	showStates(&out, s)
	require.Contains(t, out.String(), "\t42 MB\t")
}

func TestMemberTableShowsAMemberThatIsBeingRemoved(t *testing.T) {
	s := clitest.HealthyStatus()
	s.LeaderMemberId = 4
	s.Removals = []*kvdpb.MemberRemoval{
		{MemberId: 4, Name: "m4", Status: &kvdpb.MemberStatus{MemberId: 4, Name: "m4", Up: true, Seconds: 15, Version: "1.2", Owned: 3, Replicas: 5}},
	}
	var out strings.Builder
	require.NoError(t, showStatus(&out, s))
	require.Regexp(t, `\nm4 +up 15 s, leader, being removed +1.2 +3 +5 `, out.String())
}
