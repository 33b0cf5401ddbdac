package placement

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Whichever members were removed, and in whichever order, a new member gets a replica ID that raft
// has never used.
func TestReplicaIDsAreNotReused(t *testing.T) {
	for _, level := range []version.Level{version.Level0, version.Level1} {
		for _, gone := range [][]uint64{{3}, {1}, {3, 2}, {2, 3}, {5, 4, 3}, {3, 5, 4}} {
			t.Run(fmt.Sprintf("level %d without %v", level, gone), func(t *testing.T) {
				s := servingState(t, 5)
				s.Level = level
				g := multiraft.Membership{Voters: map[uint64]uint64{}, Removed: map[uint64]struct{}{}}
				for id, m := range s.Members {
					g.Voters[m.Replica] = id
				}
				// Drop the shards, because their replicas would block ForgetMember.
				clear(s.Shards)
				leave := func(id uint64) {
					replica := s.Members[id].Replica
					want(t, none, s.RemoveMember(&kvdpb.RemoveMember{Id: id}))
					delete(g.Voters, replica)
					g.Removed[replica] = struct{}{}
					want(t, none, s.ForgetMember(&kvdpb.ForgetMember{Id: id}))
				}
				for _, id := range gone {
					leave(id)
				}
				for round := range 3 {
					steps := 0
					for step := spentStep(s.View(nil, 1), g); step != nil; step = spentStep(s.View(nil, 1), g) {
						res, ok := s.ApplyElastic(step)
						require.True(t, ok)
						want(t, none, res)
						steps++
						require.LessOrEqual(t, steps, 2*len(gone))
					}
					if level >= version.Level1 || round > 0 {
						require.Zero(t, steps, "the state remembers")
					}
					id := uint64(100 + round)
					want(t, none, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: id, PeerUrls: []string{fmt.Sprint("http://new:", id)}}}))
					replica := s.Members[id].Replica
					require.NotContains(t, g.Removed, replica)
					require.NotContains(t, g.Voters, replica)
					g.Voters[replica] = id
					for _, m := range s.Members {
						require.False(t, isPlaceholder(m))
					}
					leave(id)
				}
			})
		}
	}
}

// A removal can finish at any time while a member is added, even between choosing a command and
// applying it.
func TestReplicaIDIsNotReusedIfRemovalFinishesDuringAdd(t *testing.T) {
	for _, gone := range [][]uint64{{5}, {1}, {5, 4}, {4, 5}, {5, 4, 3}, {3, 5, 4}} {
		for finishAt := range 6 {
			t.Run(fmt.Sprintf("without %v before command %d", gone, finishAt), func(t *testing.T) {
				s := servingState(t, 5)
				s.Level = version.Level0
				clear(s.Shards)
				g := multiraft.Membership{Removed: map[uint64]struct{}{}}
				finish := func() {}
				for _, id := range gone {
					finish()
					replica := s.Members[id].Replica
					want(t, none, s.RemoveMember(&kvdpb.RemoveMember{Id: id}))
					finish = func() {
						g.Removed[replica] = struct{}{}
						want(t, none, s.ForgetMember(&kvdpb.ForgetMember{Id: id}))
					}
				}
				for i := 0; ; i++ {
					require.LessOrEqual(t, i, 2*len(gone))
					step := spentStep(s.View(nil, 1), g)
					if i == finishAt || step == nil {
						finish()
					}
					if step == nil {
						break
					}
					res, _ := s.ApplyElastic(step)
					want(t, none, res)
				}
				want(t, none, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 9, PeerUrls: []string{"http://new"}}}))
				require.NotContains(t, g.Removed, s.Members[9].Replica)
			})
		}
	}
}

// missedRemoval reports replica 2 as removed, but only after its ID has been assigned.
type missedRemoval struct{ *fakeReplica }

func (r missedRemoval) Group(ctx context.Context) (multiraft.Membership, error) {
	g, err := r.fakeReplica.Group(ctx)
	if r.node.View().ReplicaID > 2 {
		g.Removed = map[uint64]struct{}{2: {}}
	}
	return g, err
}

func TestAddIsUndoneIfMemberGetsRemovedReplicaID(t *testing.T) {
	n := singleNode(t, func(r Raft) Raft { return missedRemoval{r.(*fakeReplica)} })
	_, err := n.AddMember(t.Context(), &kvdpb.Member{Id: 8, PeerUrls: []string{"http://new"}, Learner: true}, 1)
	require.ErrorIs(t, err, rpctypes.ErrGRPCUnhealthy)
	require.Len(t, n.Members(), 1)

	all, err := n.AddMember(t.Context(), &kvdpb.Member{Id: 9, PeerUrls: []string{"http://new"}, Learner: true}, 1)
	require.NoError(t, err)
	require.Len(t, all, 2)
	require.Greater(t, n.View().Member(9).Replica, uint64(2))
}

// The owner of the placement group removes a leftover placeholder member. A member that cannot
// join, because its replica ID was used before, does not block other members from joining.
func TestMemberWithReusedReplicaIDDoesNotBlockOthersFromJoining(t *testing.T) {
	s := servingState(t, 3)
	g := multiraft.Membership{Voters: map[uint64]uint64{1: 1, 2: 2}, Removed: map[uint64]struct{}{3: {}}}
	step, _ := nextGroupStep(s.View(nil, 1), 1, g, nil)
	require.Equal(t, groupRefuse, step.action)
	require.EqualValues(t, 3, step.member.Replica)
	want(t, none, s.AddMember(&kvdpb.AddMember{Member: placeholder(s.View(nil, 1)), MaxLearners: 1}))
	step, _ = nextGroupStep(s.View(nil, 1), 1, g, nil)
	require.Equal(t, groupRemovePlaceholder, step.action)
	want(t, none, s.RemoveMember(&kvdpb.RemoveMember{Id: step.member.Id}))
	want(t, none, s.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 9, PeerUrls: []string{"http://new"}}}))
	step, _ = nextGroupStep(s.View(nil, 1), 1, g, nil)
	require.Equal(t, groupAdd, step.action)
	require.EqualValues(t, 9, step.member.Id)
}
