package health

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

type fakePlacement struct{ view *clusterstate.View }

func (p fakePlacement) View() *clusterstate.View                { return p.view }
func (p fakePlacement) SequencerMember() uint64                 { return 1 }
func (p fakePlacement) Absences() map[uint64]time.Time          { return nil }
func (p fakePlacement) Levels(context.Context) placement.Levels { return placement.Levels{} }

type fakeSpace struct{}

func (fakeSpace) Disks() ([]space.Reserved, error) {
	return []space.Reserved{{Disk: space.Disk{Total: 100, Free: 50}, Reserve: 1}}, nil
}
func (fakeSpace) Quota() int64 { return 0 }

// newTestCondition returns the Condition of member 1 in a cluster whose other members send empty
// reports. cfg needs only the functions that describe the shards.
func newTestCondition(v *clusterstate.View, cfg Config) *Condition {
	other := testutil.ConnFunc(func(context.Context, any) (proto.Message, error) {
		return &kvdpb.Sections{Condition: &kvdpb.MemberReport{}}, nil
	})
	cfg.Member, cfg.Placement, cfg.Space, cfg.Dirs, cfg.Logger = 1, fakePlacement{v}, fakeSpace{}, []string{"/data"}, zap.NewNop()
	cfg.Alive = func(uint64) bool { return true }
	if cfg.Peers == nil {
		cfg.Peers = func() []peer.Status { return nil }
	}
	cfg.Reports = &poll.Reports{
		Self: 1, Alive: cfg.Alive, OldCalls: func() bool { return false },
		Conn: func(uint64) (grpc.ClientConnInterface, error) { return other, nil },
	}
	cfg.Ready, cfg.Excluded, cfg.Tenant, cfg.Hung = zero, zero, zero, zero
	cfg.Size, cfg.Corrupt, cfg.Certificates, cfg.Decisions, cfg.Bottlenecks = zero, zero, zero, zero, zero
	cfg.Archiver, cfg.Copying, cfg.Copies, cfg.Unchecked = zero, zero, zero, zero
	c := New(cfg)
	cfg.Reports.Condition = c.Report
	return c
}

func zero[T any]() (value T) { return value }

// A removed member keeps serving its replicas until they have moved.
func TestStatusIsHealthyWithADepartingMember(t *testing.T) {
	v := &clusterstate.View{
		Members:   []*kvdpb.Member{{Id: 1, Name: "m1", Votes: true}, {Id: 2, Name: "m2", Votes: true}},
		Departing: []*kvdpb.Member{{Id: 3, Name: "m3"}}, Settings: &kvdpb.ClusterSettings{},
	}
	c := newTestCondition(v, Config{
		Safety: func(_ context.Context, infos []router.ShardInfo, _ safety.Depth) *safety.Picture {
			require.Len(t, infos, 1)
			return &safety.Picture{View: v}
		},
		Shards: func(context.Context) ([]router.ShardInfo, uint64, error) {
			d := &kvdpb.Descriptor{Shard: 2, Replicas: []*kvdpb.Replica{{Member: 1}, {Member: 2}, {Member: 3}}}
			return []router.ShardInfo{{Descriptor: d, Status: &kvdpb.ReplicaStatus{Phase: "serving", OwnerMember: 3}}}, 1, nil
		},
		Work: func() *kvdpb.Work { return &kvdpb.Work{Requests: 3} },
		Peers: func() []peer.Status {
			return []peer.Status{{Member: 2, Connected: true, RTT: time.Millisecond}, {Member: 3, RTT: time.Second}}
		},
	})
	s, err := c.Status(t.Context(), &kvdpb.StatusRequest{})
	require.NoError(t, err)
	require.Empty(t, s.Problems)
	require.EqualValues(t, 1, s.Shards.Serving)
	require.Equal(t, "/data", s.Members[0].Report.Disks[0].Path)
	require.EqualValues(t, 3, s.Members[0].Report.Work.Requests)
	require.Positive(t, s.Members[0].Report.Work.MemoryBytes)
	require.Len(t, s.Members[0].Report.RoundTrips, 1, "who is not connected has none")
	require.EqualValues(t, 2, s.Members[0].Report.RoundTrips[0].MemberId)
	require.EqualValues(t, 1000, s.Members[0].Report.RoundTrips[0].Micros)
	require.NotNil(t, s.Members[1].Report)
	require.Len(t, s.Members, 2)
	require.True(t, s.Removals[0].Status.Up)
	require.EqualValues(t, 1, s.Removals[0].Status.Owned)

	_, err = c.Status(t.Context(), &kvdpb.StatusRequest{Busiest: maxBusiest + 1})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
}

func TestHostDetailsOfAMemberThatIsBeingRemovedAreHidden(t *testing.T) {
	report := &kvdpb.MemberReport{Archiver: &kvdpb.ArchiverReport{Target: "s3://bucket"}}
	hideHostDetails(&kvdpb.StatusResponse{Removals: []*kvdpb.MemberRemoval{{Status: &kvdpb.MemberStatus{Report: report}}}})
	require.NotContains(t, report.Archiver.Target, "bucket")
}
