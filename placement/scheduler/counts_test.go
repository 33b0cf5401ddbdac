package scheduler

import (
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// evenState returns a state whose shards have three replicas each, spread evenly over the members.
func evenState(tb testing.TB, members, shards int) *clusterstate.State {
	in := &kvdpb.PlacementInit{ClusterId: 9}
	for i := range uint64(members) {
		in.Members = append(in.Members, &kvdpb.Member{Id: i + 1, Replica: i + 1, Name: fmt.Sprint("m", i+1), PeerUrls: []string{fmt.Sprint("http://p", i)}})
	}
	key := func(i int) []byte { return keyspace.User(binary.BigEndian.AppendUint32(nil, uint32(i))) }
	for i := range shards {
		d := &kvdpb.Descriptor{Shard: clusterstate.FirstShard + uint64(i), Start: key(i), End: key(i + 1), Generation: 1}
		if i == 0 {
			d.Start = keyspace.Min()
		}
		if i+1 == shards {
			d.End = keyspace.Max()
		}
		for j := range uint64(min(3, members)) {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: (uint64(i)*3+j)%uint64(members) + 1, Replica: j + 1})
		}
		d.Initial = d.Replicas
		in.Shards = append(in.Shards, d)
	}
	s := clusterstate.NewState()
	require.Equal(tb, kvdpb.PlacementResult_NONE, s.Apply(clusterstate.Command(in)).Rejection)
	return s
}

// snapshotOf returns a snapshot for which an operator has requested a decision. The members that
// are not alive have just disconnected, or are gone.
func snapshotOf(v *clusterstate.View, alive, gone func(member uint64) bool) Snapshot {
	snap := Snapshot{View: v, Down: map[uint64]time.Duration{}, Requested: true}
	for _, id := range v.Everybody() {
		if gone(id) {
			snap.Down[id] = clusterstate.RepairAfter(v.Settings)
		} else if !alive(id) {
			snap.Down[id] = 0
		}
	}
	return snap
}

// commandsOf returns the commands of a decision, and checks that each has a reason.
func commandsOf(steps []Step, _ time.Duration) (commands []*kvdpb.PlacementCommand) {
	for _, step := range steps {
		if step.Operation.Reason == "" {
			panic("no reason to " + step.Operation.What)
		}
		commands = append(commands, step.Command)
	}
	return commands
}

// schedule returns the commands that a new scheduler starts.
func schedule(v *clusterstate.View, alive, gone func(member uint64) bool) []*kvdpb.PlacementCommand {
	return commandsOf(New().Decide(snapshotOf(v, alive, gone), 0))
}

func allMembers(uint64) bool { return true }

// addMembers adds members that may get replicas.
func addMembers(tb testing.TB, s *clusterstate.State, ids ...uint64) {
	for _, id := range ids {
		m := &kvdpb.Member{Id: id, Name: fmt.Sprint("m", id), PeerUrls: []string{fmt.Sprint("http://p", id)}}
		require.Equal(tb, kvdpb.PlacementResult_NONE, s.AddMember(&kvdpb.AddMember{Member: m}).Rejection)
		require.Equal(tb, kvdpb.PlacementResult_NONE, s.UpdateMember(&kvdpb.UpdateMember{Member: m}).Rejection)
	}
}

// begin applies the scheduler's commands to the state, which starts the replica changes.
func begin(tb testing.TB, s *clusterstate.State, commands []*kvdpb.PlacementCommand) {
	for _, cmd := range commands {
		res, ok := s.ApplyElastic(cmd)
		require.True(tb, ok)
		require.Equal(tb, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
	}
}

// An unreachable member keeps its replicas until it has been unreachable long enough to need repair
// and another member can receive them.
func TestScheduleRebuildsReplicasOfLostMember(t *testing.T) {
	s := evenState(t, 3, 1)
	three := func(m uint64) bool { return m == 3 }
	notThree := func(m uint64) bool { return m != 3 }
	decide := func(alive, gone func(uint64) bool) []*kvdpb.PlacementCommand {
		return schedule(s.View(nil, 1), alive, gone)
	}
	require.Empty(t, decide(notThree, three), "nobody else could hold it")
	addMembers(t, s, 4)
	require.Empty(t, decide(notThree, noMembers), "it may come back")
	require.Empty(t, decide(func(m uint64) bool { return m == 1 || m == 4 }, three), "without a majority nothing can be done")
	s.Elastic.Settings = &kvdpb.ClusterSettings{Repair: proto.Bool(false)}
	s.Changed()
	require.Empty(t, decide(notThree, three), "switched off")
	s.Elastic.Settings = nil
	s.Changed()

	first := decide(notThree, three)
	require.Len(t, first, 1)
	require.Equal(t, uint64(4), first[0].GetAddReplica().GetMember())
	require.Equal(t, uint64(3), first[0].GetAddReplica().GetReplaces(), "the old replica stays until its successor votes")
	begin(t, s, first)
	require.Empty(t, decide(notThree, three), "one change at a time")
	carryOut(s, s.Shards[clusterstate.FirstShard])
	require.Empty(t, decide(notThree, three))
	require.Empty(t, decide(allMembers, noMembers), "it comes back, and is as light as it can be")
}

// A member receives at most maxIncoming replicas at a time, and the limit on concurrent
// changes grows with the size of the cluster.
func TestScheduleLimitsConcurrentChanges(t *testing.T) {
	s := evenState(t, 32, 960)
	require.Empty(t, schedule(s.View(nil, 1), allMembers, noMembers))
	addMembers(t, s, 33)
	begun := schedule(s.View(nil, 1), allMembers, noMembers)
	require.Len(t, begun, maxIncoming)
	begin(t, s, begun)
	require.Empty(t, schedule(s.View(nil, 1), allMembers, noMembers))
	// Moves in progress count as finished, so the next moves go to the other new members.
	var more []uint64
	for id := uint64(34); id <= 40; id++ {
		more = append(more, id)
	}
	addMembers(t, s, more...)
	begun = schedule(s.View(nil, 1), allMembers, noMembers)
	require.Len(t, begun, 5*clusterstate.DefaultMaxChanges-maxIncoming, "40 members are five times eight")
	for _, c := range begun {
		require.Greater(t, c.GetAddReplica().GetMember(), uint64(33))
	}
}

// A replica that is being moved counts toward its destination, so concurrent moves neither
// overshoot nor undo each other.
func TestConcurrentReplicaMovesDoNotOvershootBalance(t *testing.T) {
	s := evenState(t, 3, 8)
	addMembers(t, s, 4)
	moves := 0
	for range 100 {
		begun := schedule(s.View(nil, 1), allMembers, noMembers)
		begin(t, s, begun)
		moves += len(begun)
		// Finish one of the moves in progress.
		for id := uint64(clusterstate.FirstShard); id < clusterstate.FirstShard+8; id++ {
			if clusterstate.Changing(s.Shards[id]) != nil {
				carryOut(s, s.Shards[id])
				break
			}
		}
	}
	require.Equal(t, 6, clusterstate.ReplicasOn(s.Shards, 4))
	require.Equal(t, 6, moves, "no more than needed")
}

// The old members' counts differ for a while, but they all give replicas to the new member anyway.
func TestOldMembersExchangeNoReplicasWhileANewMemberIsFilled(t *testing.T) {
	const members, shards = 31, 992
	s := evenState(t, members, shards)
	addMembers(t, s, members+1)
	for clusterstate.ReplicasOn(s.Shards, members+1)+maxIncoming < 3*shards/(members+1) {
		begun := schedule(s.View(nil, 1), allMembers, noMembers)
		require.NotEmpty(t, begun)
		begin(t, s, begun)
		for _, cmd := range begun {
			require.EqualValues(t, members+1, cmd.GetAddReplica().GetMember())
			carryOut(s, s.Shards[cmd.GetAddReplica().GetShard()])
		}
	}
}

// BenchmarkSchedule measures one scheduling pass over 100,000 shards on 200 members: when the
// cluster is balanced, and when a member is unreachable, is lost or has just joined.
func BenchmarkSchedule(b *testing.B) {
	s := evenState(b, 200, 100_000)
	look := func(name string, alive, gone func(uint64) bool, some bool) {
		v := s.View(nil, 1)
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if begun := schedule(v, alive, gone); (len(begun) > 0) != some {
					b.Fatalf("%d decisions", len(begun))
				}
			}
		})
	}
	look("settled", allMembers, noMembers, false)
	seven := func(m uint64) bool { return m == 7 }
	look("away", func(m uint64) bool { return m != 7 }, noMembers, false)
	look("lost", func(m uint64) bool { return m != 7 }, seven, true)
	addMembers(b, s, 201)
	look("joined", allMembers, noMembers, true)
}

// BenchmarkView measures building a new view, which each member does after every descriptor change.
func BenchmarkView(b *testing.B) {
	s := evenState(b, 200, 100_000)
	v := s.View(nil, 1)
	member := uint64(0)
	for b.Loop() {
		member = member%3 + 1
		s.PreferOwner(&kvdpb.PreferOwner{Shard: clusterstate.FirstShard, Member: member, Automatic: true})
		next := s.View(v, v.Index+1)
		if next.Map == v.Map {
			b.Fatal("nothing changed")
		}
		v = next
	}
}

// TestSchedulerConvergesToBalancedReplicaCounts runs the scheduler against the real cluster state,
// completes each change immediately, and checks that the replicas end up balanced.
func TestSchedulerConvergesToBalancedReplicaCounts(t *testing.T) {
	const shards = 20
	in := &kvdpb.PlacementInit{ClusterId: 9}
	for i := range uint64(5) {
		in.Members = append(in.Members, &kvdpb.Member{Id: i + 1, Replica: i + 1, Name: fmt.Sprint("m", i+1), PeerUrls: []string{fmt.Sprint("http://p", i)}})
	}
	for i := range uint64(shards) {
		d := &kvdpb.Descriptor{Shard: clusterstate.FirstShard + i, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}
		if i > 0 {
			d.Start = keyspace.User([]byte(fmt.Sprintf("%03d", i)))
		}
		if i+1 < shards {
			d.End = keyspace.User([]byte(fmt.Sprintf("%03d", i+1)))
		}
		d.Replicas = []*kvdpb.Replica{{Member: 1, Replica: 1}}
		d.Initial = d.Replicas
		in.Shards = append(in.Shards, d)
	}
	s := clusterstate.NewState()
	require.Equal(t, kvdpb.PlacementResult_NONE, s.Apply(clusterstate.Command(in)).Rejection)
	dead := map[uint64]bool{}
	settle := func() *clusterstate.View {
		t.Helper()
		for range 1000 {
			v := s.View(nil, 1)
			begun := schedule(v, func(m uint64) bool { return !dead[m] }, noMembers)
			copies := slices.DeleteFunc(slices.Clone(begun), func(c *kvdpb.PlacementCommand) bool { return c.GetAddReplica() == nil })
			require.LessOrEqual(t, len(copies), clusterstate.DefaultMaxChanges)
			if len(begun) == 0 {
				return v
			}
			for _, cmd := range begun {
				res, ok := s.ApplyElastic(cmd)
				require.True(t, ok)
				require.Equal(t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
				carryOut(s, res.Descriptor_)
			}
			require.NoError(t, s.Check())
		}
		t.Fatal("the scheduler never settles")
		return nil
	}
	spread := func(v *clusterstate.View, replicas int, members ...uint64) {
		t.Helper()
		var loads []int
		for _, m := range members {
			loads = append(loads, clusterstate.ReplicasOn(v.Map.All(), m))
		}
		total := 0
		for _, l := range loads {
			total += l
		}
		require.Equal(t, shards*replicas, total)
		require.LessOrEqual(t, slices.Max(loads)-slices.Min(loads), 2)
	}
	spread(settle(), 3, 1, 2, 3, 4, 5)
	// Remove a live member, and then a dead one.
	s.RemoveMember(&kvdpb.RemoveMember{Id: 1})
	spread(settle(), 3, 2, 3, 4, 5)
	dead[2] = true
	s.RemoveMember(&kvdpb.RemoveMember{Id: 2})
	spread(settle(), 3, 3, 4, 5)
	s.RemoveMember(&kvdpb.RemoveMember{Id: 3})
	spread(settle(), 2, 4, 5)
	for _, m := range []uint64{1, 2, 3} {
		require.Equal(t, kvdpb.PlacementResult_NONE, s.ForgetMember(&kvdpb.ForgetMember{Id: m}).Rejection)
	}
}

func noMembers(uint64) bool { return false }

// carryOut takes a shard's replica change through all of its phases, as the shard's owner would.
func carryOut(s *clusterstate.State, d *kvdpb.Descriptor) {
	for r := clusterstate.Changing(d); r != nil; r = clusterstate.Changing(s.Shards[d.Shard]) {
		if r.Joining {
			s.PromoteReplica(&kvdpb.PromoteReplica{Shard: d.Shard, Replica: r.Replica, Learner: r.Learner})
		} else {
			s.DropReplica(&kvdpb.DropReplica{Shard: d.Shard, Replica: r.Replica})
		}
	}
}

// A tenant's initial members have no name until they have started and published it. The scheduler
// must not remove their replicas meanwhile.
func TestSchedulerKeepsReplicasOfTenantMembersThatHaveNotStarted(t *testing.T) {
	bootstrap, err := clusterstate.TenantBootstrap(&kvdpb.Tenant{ClusterId: 9, Founders: 3}, nil)
	require.NoError(t, err)
	for _, m := range bootstrap.Members {
		s := clusterstate.NewState()
		require.Equal(t, kvdpb.PlacementResult_NONE, s.Apply(clusterstate.Command(bootstrap.Init)).Rejection)
		require.Empty(t, schedule(s.View(nil, 1), func(uint64) bool { return true }, noMembers))
		m.Name = fmt.Sprint("m", m.Id)
	}
}
