package simulation

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// aim is a targeted fault episode: a handwritten combination of a victim, a fault and requests that
// random choice would rarely produce. It needs a cluster of at least three members.
type aim struct {
	name string
	play func(r *round)
}

func (a aim) String() string { return a.name }

var aims = []aim{
	{"lost-coordinator", loseCoordinator},
	{"deposed-owner", deposeOwner},
	{"lost-successor", loseSuccessor},
	{"held-step", holdStep},
}

// keysOf returns the indexes of the test keys in a shard. Every shard has at least one.
func keysOf(s *kvdpb.ShardInfo) (keys []int) {
	for k := range traffic.Keys {
		if key := traffic.Key(k); key >= string(s.Start) && (s.EndInternal || len(s.End) == 0 || key < string(s.End)) {
			keys = append(keys, k)
		}
	}
	return keys
}

// loseCoordinator kills or cuts off the member that coordinates a cross-shard transaction, between
// two steps of that transaction. The shards must then finish the transaction without the
// coordinator, while an operation such as a merge is running.
func loseCoordinator(r *round) {
	// Prefer a coordinator that is neither the sequencer nor a shard owner, so that the shards keep
	// working when it fails.
	busy := []*member{r.sequencer()}
	shards, _ := r.members[0].shards(callTimeout)
	if len(shards) == 0 {
		return
	}
	for _, s := range shards {
		busy = append(busy, r.member(s.OwnerMemberName))
	}
	victim := pick(r.rng, r.gateways())
	if idle := slices.DeleteFunc(slices.Clone(r.gateways()), func(m *member) bool { return slices.Contains(busy, m) }); len(idle) > 0 {
		victim = pick(r.rng, idle)
	}
	// The transactions span the two neighboring shards that the operation will change.
	keys := anyKeys
	if len(shards) > 1 {
		shards = shards[r.rng.IntN(len(shards)-1):][:2]
		left, right := keysOf(shards[0]), keysOf(shards[1])
		keys = func(rng *rand.Rand) []int { return []int{pick(rng, left), pick(rng, right)} }
	}
	for range 1 + r.rng.IntN(3) {
		r.wideTransactions(victim, keys)
	}
	f, n := faultsNamed("kill")[0], 1+r.rng.IntN(16)
	if r.rng.IntN(2) == 0 {
		f = pick(r.rng, faultsNamed("pause", "deaf", "stall-requests"))
	}
	victim.Await(whole.Request, n, burstTime)
	r.Note("FAULT %s: %s (coordinator) at request number %d", f, victim.Name, n)
	r.Counts["faults"]++
	f.inject(r, victim, pick(r.rng, r.others(victim)))
	// Prefer a merge, because it has the most special cases for undecided transactions.
	r.operateOn(shards, pick(r.rng, []string{"merge", "merge", "merge", "split", "transfer"}), victim)
	// Keep the fault active for 1 to 6 seconds, so that it may end before or after each of these
	// two timeouts:
	//   - After 2 seconds, the shard that stores a transaction's commit decision forgets a finished
	//     transaction.
	//   - After 3 seconds, a connection times out.
	time.Sleep(between(r.rng, time.Second, 6*time.Second))
}

// operateOn starts the named operation on the given shards, through a member other than avoid.
func (r *round) operateOn(shards []*kvdpb.ShardInfo, name string, avoid *member) {
	op := operations[slices.Index(namesOf(operations), name)]
	r.operate(operation{name, func(ctx context.Context, o *operator) error {
		o.shards = shards
		return op.run(ctx, o)
	}}, between(r.rng, time.Millisecond, 20*time.Millisecond), avoid)
}

// deposeOwner replaces a shard's owner without the owner noticing. Clients write the shard's keys
// through another member, and then read them through the old owner.
func deposeOwner(r *round) {
	shards, _ := r.members[0].shards(callTimeout)
	if len(shards) == 0 {
		return
	}
	// Prefer an owner that does not run the sequencer. After such an owner has been replaced, it
	// can still get the current revision from the sequencer, so it is more likely to serve a stale
	// read. Stopped clocks are the exception, because only the sequencer reads its clock.
	f := pick(r.rng, faultsNamed("half-open", "stall-raft", "suspend"))
	shard, sequencer := pick(r.rng, shards), r.sequencer()
	wantSequencer := f.name == "suspend"
	for tries := 0; tries < 4 && (r.member(shard.OwnerMemberName) == sequencer) != wantSequencer; tries++ {
		shard = pick(r.rng, shards)
	}
	victim := r.member(shard.OwnerMemberName)
	if !slices.Contains(r.gateways(), victim) {
		return
	}
	keys := keysOf(shard)
	key := traffic.Key(keys[0])
	other := pick(r.rng, slices.DeleteFunc(slices.Clone(r.gateways()), func(m *member) bool { return m == victim }))
	send := func(m *member, request func(*traffic.Client) history.Request) {
		c := r.newClient(m)
		req := request(c)
		r.working.Go(func() { _, _ = c.Do(context.Background(), req) })
	}
	read := func(*traffic.Client) history.Request {
		return history.Request{Range: &pb.RangeRequest{Key: []byte(key)}}
	}
	write := func(c *traffic.Client) history.Request { return history.Request{Put: c.Put([]byte(key))} }
	send(victim, read) // this read makes the owner acquire a read lease
	time.Sleep(between(r.rng, 10*time.Millisecond, 100*time.Millisecond))

	r.Note("FAULT %s: %s (owner of shard %d)", f, victim.Name, shard.Id)
	r.Counts["faults"]++
	f.inject(r, victim, other)
	end := r.Now() + between(r.rng, time.Second, 3*time.Second)
	for pause := 40 * time.Millisecond; r.Now() < end; pause = pause * 5 / 4 {
		// Use a random key each time. A write that is stuck at the old owner blocks all reads of
		// that key on that member. If the test always used the same key, no read would complete
		// after the first stuck write.
		key = traffic.Key(pick(r.rng, keys))
		send(other, write)
		time.Sleep(pause)
		send(victim, read)
	}
	// Stall Raft before resuming the old owner, so that it handles the waiting reads before it
	// learns of the new owner.
	stallRaft(r, victim, other)
	victim.Resume()
	time.Sleep(100 * time.Millisecond)
}

// loseSuccessor makes a shard's owner lose its part of a cross-shard transaction, and then possibly
// own the next epoch too:
//
//   - It stalls the owner's outgoing Raft messages while the part is in flight, so that another
//     member is elected Raft leader.
//   - It kills that new leader just after its election. The part is now gone from the Raft log, but
//     no other member has taken ownership of the shard.
//   - If the old owner is elected again, it proposes its writes in flight again, but not the part.
func loseSuccessor(r *round) {
	shards, _ := r.members[0].shards(callTimeout)
	if len(shards) < 2 {
		return
	}
	// Prefer two neighboring shards with different owners. The fault stalls the owner of the right
	// shard, and the left shard must still be able to stage its writes of the transaction.
	i := r.rng.IntN(len(shards) - 1)
	for tries := 0; tries < 4 && shards[i].OwnerMemberName == shards[i+1].OwnerMemberName; tries++ {
		i = r.rng.IntN(len(shards) - 1)
	}
	victim, left, right := r.member(shards[i+1].OwnerMemberName), keysOf(shards[i]), keysOf(shards[i+1])
	if victim == nil {
		return
	}
	r.Note("FAULT the raft messages of %s (owner of shard %d) stall", victim.Name, shards[i+1].Id)
	r.Counts["faults"]++
	r.setLinks(victim, r.others(victim), stalled(whole.RaftConns), whole.Link{})
	keys := func(rng *rand.Rand) []int { return []int{pick(rng, left), pick(rng, right)} }
	r.transactions(pick(r.rng, r.gateways()), keys, between(r.rng, 50*time.Millisecond, 3*time.Second))
	if successor := r.AwaitElection(5 * time.Second); successor != nil {
		r.Note("FAULT kill: %s (new leader)", successor.Name)
		r.Counts["faults"]++
		r.Counts["lost successors"]++
		successor.Kill()
	}
	r.setLinks(victim, r.others(victim), whole.Link{}, whole.Link{})
	time.Sleep(between(r.rng, 100*time.Millisecond, 3*time.Second))
}
