package manager

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// A physical compaction must not wait for a replica that has no store yet, such as during a move.
func TestCompactionProgressIgnoresReplicaThatIsStarting(t *testing.T) {
	m := &Manager{}
	m.replicas.byShard.Store(&map[uint64]*local{2: {Replica: &shard.Replica{}}})
	require.EqualValues(t, int64(math.MaxInt64), m.CollectedRevision())
}

// Ownership moves from a corrupt replica to an available intact one, even if the corrupt replica is
// the preferred owner.
func TestOwnershipMovesOffCorruptReplica(t *testing.T) {
	p := &fakePlacement{sequencer: 10, corrupt: map[replicaID]bool{}}
	dead := map[uint64]bool{}
	m := assemble(withDefaults(Config{Member: 10, Placement: p, Alive: func(member uint64) bool { return !dead[member] }, Leaves: none}), nil)
	d := &kvdpb.Descriptor{Shard: 2, Replicas: replicas(10, 20, 30), PreferredOwner: 10}
	home := func() uint64 {
		member, _ := m.home(d)
		return member
	}
	require.EqualValues(t, 10, home())
	p.corrupt[replicaID{2, 10}] = true
	require.EqualValues(t, 20, home())
	dead[20] = true
	require.EqualValues(t, 30, home())
	p.sequencer = 20
	require.EqualValues(t, 30, home(), "the sequencer's member cannot be reached")
	dead[20] = false
	require.EqualValues(t, 20, home())
	p.corrupt[replicaID{2, 20}], p.corrupt[replicaID{2, 30}] = true, true
	require.Zero(t, home(), "it stays where it is")
	delete(p.corrupt, replicaID{2, 10})
	require.EqualValues(t, 10, home())
	m.cfg.Member, p.sequencer, d.PreferredOwner = 30, 10, 20
	require.EqualValues(t, 10, home())
}

// othersImpaired is a Fitness that accepts no other member.
type othersImpaired struct{ alwaysFit }

func (othersImpaired) Accepts(uint64) bool { return false }

func TestCorruptOwnerDoesNotWaitForAnImpairedMember(t *testing.T) {
	p := &fakePlacement{corrupt: map[replicaID]bool{{3, 10}: true}}
	m := assemble(withDefaults(Config{Member: 10, Placement: p, Fitness: othersImpaired{}}), nil)
	require.False(t, m.mayHandOver(2, 20), "an intact owner waits")
	require.True(t, m.mayHandOver(3, 20))
}

// An ownership transfer may run some time after it was decided, so it must check that its target
// replica has not been removed or replaced in the meantime.
func TestOwnershipIsNotTransferredToRemovedReplica(t *testing.T) {
	all := replicas(10, 20, 30)
	p := &fakePlacement{shards: []*kvdpb.Descriptor{{Shard: 2, Replicas: all}}}
	m := assemble(withDefaults(Config{Member: 10, Placement: p}), nil)
	require.True(t, m.stays(2, all[1]))
	require.False(t, m.stays(2, &kvdpb.Replica{Member: 20, Replica: 99}), "another one has taken its place")
	all[1].Leaving = true
	require.False(t, m.stays(2, all[1]))
	require.False(t, m.stays(3, all[2]))
}

// While raft is overloaded, ownership moves only to a preferred owner.
func TestOptionalOwnershipTransfersWaitWhileRaftIsOverloaded(t *testing.T) {
	strained := true
	p := &fakePlacement{sequencer: 20}
	m := assemble(withDefaults(Config{Member: 10, Placement: p, Alive: func(uint64) bool { return true }, Leaves: none,
		Overloaded: func() bool { return strained }}), nil)
	d := &kvdpb.Descriptor{Shard: 2, Replicas: replicas(10, 20, 30)}
	r, err := shard.New(shard.Config{
		Member: 10, Incarnation: 1, Shard: 2, Replica: 1, Descriptor: d, Dir: t.TempDir(), Engine: &mvcc.Engine{}, Workers: &shard.Workers{},
		Raft: struct{ shard.Raft }{}, Sequencer: struct{ ownership.Sequencer }{},
	})
	require.NoError(t, err)
	now := time.Now()
	moves := func() bool {
		now = now.Add(handOverAfter)
		_, move := m.away(&local{Replica: r}, d, now)
		return move
	}
	require.False(t, moves())
	require.False(t, moves())
	strained = false
	require.True(t, moves())
	strained, d.PreferredOwner = true, 30
	require.True(t, moves())
}

// none is a Config.Leaves function for which no member is stopping.
func none(uint64) bool { return false }

// A stopping member is chosen neither as a shard's desired owner nor as a successor during Drain.
func TestOwnershipIsNotTransferredToStoppingMember(t *testing.T) {
	p := &fakePlacement{sequencer: 20}
	dead, leaves := map[uint64]bool{}, map[uint64]bool{}
	m := assemble(withDefaults(Config{Member: 10, Placement: p, Alive: func(member uint64) bool { return !dead[member] },
		Leaves: func(member uint64) bool { return leaves[member] }}), nil)
	d := &kvdpb.Descriptor{Shard: 2, Replicas: replicas(10, 20, 30), PreferredOwner: 30}
	successors := func() (all []uint64) {
		for _, r := range m.successors(d) {
			all = append(all, r.Member)
		}
		return all
	}
	home := func() uint64 {
		member, _ := m.home(d)
		return member
	}
	require.EqualValues(t, 30, home())
	require.Equal(t, []uint64{20, 30}, successors())
	leaves[30] = true
	require.EqualValues(t, 20, home())
	require.Equal(t, []uint64{20}, successors())
	dead[20] = true
	require.Empty(t, successors())
	dead[20] = false
	leaves[20] = true
	require.Zero(t, home(), "it stays where it is")
	require.Empty(t, successors())
	leaves = map[uint64]bool{}
	d.Replicas[1].NonVoting, d.Replicas[2].Leaving = true, true
	require.Empty(t, successors(), "neither a replica that joins nor one that goes can own the shard")
}

// A shard that a merge has removed has no descriptor, and therefore no successors.
func TestShardRemovedByMergeHasNoCandidateOwners(t *testing.T) {
	require.Empty(t, assemble(withDefaults(Config{Leaves: none}), nil).successors(nil))
}

func TestNewShardElectsTheMemberThatShouldOwnIt(t *testing.T) {
	for _, c := range []struct{ sequencer, preferred, want uint64 }{
		{sequencer: 20, want: 20},
		{sequencer: 20, preferred: 30, want: 30},
		{sequencer: 40, want: 10},
		{want: 10},
	} {
		m := assemble(withDefaults(Config{Member: 10, Placement: &fakePlacement{sequencer: c.sequencer}, Alive: func(uint64) bool { return true },
			Leaves: none}), nil)
		d := &kvdpb.Descriptor{Shard: 2, Replicas: replicas(10, 20, 30), Initial: replicas(10, 20, 30), PreferredOwner: c.preferred}
		require.Equal(t, d.ReplicaOn(c.want).Replica, m.firstCandidate(t.Context(), d), "%+v", c)
	}
}
