package safety

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

type fakePlacement struct{ view *clusterstate.View }

func (p fakePlacement) View() *clusterstate.View        { return p.view }
func (p fakePlacement) Barrier(context.Context) error   { return nil }
func (fakePlacement) ObserveDisk(uint64, time.Duration) {}

// noReplicas is a member without replicas.
type noReplicas struct{}

func (noReplicas) Replica(uint64) (*shard.Replica, bool) { return nil, false }
func (noReplicas) Corrupt(uint64) bool                   { return false }

// newTestSafety returns the Safety of member 1, which has no replicas. The other members hold shard
// 7.
func newTestSafety(others map[uint64]testutil.ConnFunc, status *kvdpb.ReplicaStatus) *Safety {
	v := clusterstate.NewState().View(nil, 5)
	v.Members = []*kvdpb.Member{{Id: 1, Name: "m1"}}
	d := &kvdpb.Descriptor{Shard: 7}
	for id := uint64(2); id <= 6; id++ {
		if _, ok := others[id]; ok {
			v.Members = append(v.Members, &kvdpb.Member{Id: id, Name: "m" + string(rune('0'+id))})
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: id, Replica: id})
		}
	}
	return New(Config{
		Member: 1, Placement: fakePlacement{v}, Replicas: noReplicas{},
		Voters: func() (map[uint64]uint64, error) { return map[uint64]uint64{1: 1}, nil },
		Shards: func(context.Context) ([]router.ShardInfo, uint64, error) {
			return []router.ShardInfo{{Descriptor: d, Status: status}}, 1, nil
		},
		Alive:  func(member uint64) bool { return others[member] != nil },
		Conn:   func(member uint64) (grpc.ClientConnInterface, error) { return others[member], nil },
		Leads:  func() bool { return true },
		Logger: zap.NewNop(),

		TryRoutes:  func(context.Context, []uint64) []*kvdpb.FailedRoute { return nil },
		Fitness:    func(context.Context) map[uint64]*kvdpb.FitnessResponse { return nil },
		TryDisk:    func() {},
		Hung:       func() time.Duration { return 0 },
		SlowSyncs:  func() bool { return false },
		Receiving:  func() []uint64 { return nil },
		Paused:     func(uint64) bool { return false },
		PeerPaused: func(uint64) bool { return false },
	})
}

// Member 4 is about to become the fourth voter while member 3 is down. If member 4 were lost just
// after that, only two of four voters would remain.
func TestSafetyCheckTreatsMemberAsVoterWhileItsPromotionIsPending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		current := func(context.Context, any) (proto.Message, error) { return &kvdpb.ReachedResponse{}, nil }
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: current, 3: nil, 4: current}, nil)
		s.cfg.Shards = func(context.Context) ([]router.ShardInfo, uint64, error) { return nil, 1, nil }
		voters := map[uint64]uint64{1: 1, 2: 2, 3: 3}
		s.cfg.Voters = func() (map[uint64]uint64, error) { return voters, nil }
		safe := func() bool {
			r, err := s.SafeToStop(t.Context(), &kvdpb.SafeToStopRequest{Members: []string{"m4"}, ForGood: true})
			require.NoError(t, err)
			return r.Safe
		}
		require.True(t, safe(), "it has no vote")
		s.cfg.Placement.View().Member(4).Votes = true
		require.False(t, safe())
		delete(voters, 3)
		require.True(t, safe(), "the member that is down has left the group")
	})
}

// Look distinguishes members that are down, unresponsive or lagging. None of them delays
// the result for long.
func TestSafetyCheckClassifiesDownSlowAndLaggingMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reached := func(r *kvdpb.ReachedResponse) testutil.ConnFunc {
			return func(_ context.Context, req any) (proto.Message, error) {
				q := req.(*kvdpb.ReachedRequest)
				require.Equal(t, []uint64{1, 7}, q.Groups)
				require.Equal(t, []uint64{5, 40}, q.Indexes)
				return r, nil
			}
		}
		paused := func(ctx context.Context, _ any) (proto.Message, error) {
			<-ctx.Done()
			return nil, status.FromContextError(ctx.Err()).Err()
		}
		owner := &kvdpb.ReplicaStatus{Phase: string(shard.PhaseServing), AppliedIndex: 40}
		s := newTestSafety(map[uint64]testutil.ConnFunc{
			2: reached(&kvdpb.ReachedResponse{}), 3: reached(&kvdpb.ReachedResponse{Behind: []uint64{7}}),
			4: reached(&kvdpb.ReachedResponse{}), 5: paused, 6: nil,
		}, owner)
		began := time.Now()
		p := s.Look(t.Context())
		require.LessOrEqual(t, time.Since(began), 2*time.Second)
		want := map[uint64]State{2: Current, 3: Behind, 4: Current, 5: Absent, 6: Absent}
		got := map[uint64]State{}
		for _, v := range p.group(7).Voters {
			got[v.Member] = v.State
		}
		require.Equal(t, want, got)

		r, err := s.SafeToStop(t.Context(), &kvdpb.SafeToStopRequest{Members: []string{"m2"}})
		require.NoError(t, err)
		require.False(t, r.Safe)
		require.Equal(t, "shard 7 could take no writes while m2 is away: m6 is down, m5 does not answer and m3 has not caught up", r.Why)
		_, err = s.SafeToStop(t.Context(), &kvdpb.SafeToStopRequest{Members: []string{"m9"}})
		require.Equal(t, codes.InvalidArgument, status.Code(err))
		require.Contains(t, err.Error(), `there is no member "m9"; the members are m1 (1), m2 (2)`)
	})
}

// If a shard has no owner, it is unknown which log entries the shard has committed, so no replica
// counts as caught up.
func TestMemberIsNotSafeToStopIfItsShardHasNoOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := func(context.Context, any) (proto.Message, error) { return &kvdpb.ReachedResponse{}, nil }
		s := newTestSafety(map[uint64]testutil.ConnFunc{2: all, 3: all, 4: all}, &kvdpb.ReplicaStatus{Phase: string(shard.PhaseFollowing)})
		c := Judge(s.Look(t.Context()).Groups, Of(2))
		require.Len(t, c.Stalled, 1)
		require.Empty(t, c.Lost)
	})
}
