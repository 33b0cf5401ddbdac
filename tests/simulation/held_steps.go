package simulation

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// These are the messages between the coordinator of a parallel commit and one owner, in order.
const (
	acquireRequest = iota
	acquireResponse
	stageRequest
	stageResponse
	decideRequest
)

// stepTime is enough for healthy members to handle a message, including a Raft commit.
const stepTime = 50 * time.Millisecond

// stepper stops a commit at a chosen message. It always stalls one direction of the request
// connections between the coordinator and an owner, so each change of direction passes one message.
type stepper struct {
	r                      *round
	coordinator, owner     *member
	toOwner, toCoordinator whole.Link
}

// holdRequests returns a stepper that holds the coordinator's next request.
func (r *round) holdRequests(coordinator, owner *member) *stepper {
	s := &stepper{r: r, coordinator: coordinator, owner: owner, toCoordinator: stalled(whole.RequestConns)}
	s.reverse()
	return s
}

func (s *stepper) reverse() {
	s.toOwner, s.toCoordinator = s.toCoordinator, s.toOwner
	s.r.setLinks(s.coordinator, []*member{s.owner}, s.toOwner, s.toCoordinator)
}

// pass delivers a number of messages, and holds the next one.
func (s *stepper) pass(messages int) {
	for range messages {
		s.reverse()
		time.Sleep(stepTime)
	}
}

// startRequest sends a recorded request in the background. The client outlasts a failover.
func (r *round) startRequest(via *member, build func(*traffic.Client) history.Request) {
	c := r.newClient(via)
	request := build(c)
	r.working.Go(func() {
		_ = within(recoveryTimeout, func(ctx context.Context) error {
			_, err := r.traffic.Recorder.Do(ctx, c.KV, c.ID, c.Member, request)
			return err
		})
	})
	time.Sleep(stepTime / 2)
}

func putting(keys ...int) func(*traffic.Client) history.Request {
	return func(c *traffic.Client) history.Request { return putAll(c, keys) }
}

func getKey(key int) history.Request {
	return history.Request{Range: &pb.RangeRequest{Key: []byte(traffic.Key(key))}}
}

// rangeWrite returns a random kind of write that involves the keys from left to right.
func rangeWrite(c *traffic.Client, left, right int, seen int64) history.Request {
	from, to := []byte(traffic.Key(left)), []byte(traffic.Key(right)+"\x00")
	read := &pb.RangeRequest{Key: from, RangeEnd: to}
	switch c.Rand.IntN(5) {
	case 0:
		return history.Request{Delete: &pb.DeleteRangeRequest{Key: from, RangeEnd: to, PrevKv: c.Rand.IntN(2) == 0}}
	case 1:
		return hotUpdate(c, []int{left, right}, seen)
	case 2:
		// Like a large transaction, one that reads an old revision is evaluated outside its group.
		read.Revision = seen
	}
	request := putAll(c, pick(c.Rand, [][]int{{left}, {right}, {left, right}, {left, right}}))
	request.Txn.Success = append(request.Txn.Success, history.Part(history.Request{Range: read}))
	return request
}

// holdStep stops cross-shard writes at a random message between the sequencer's member and another
// owner. It then adds other requests, a fault, and an operation on the same shards.
func holdStep(r *round) {
	shards, _ := r.members[0].shards(callTimeout)
	coordinator := r.sequencer()
	if len(shards) < 2 || coordinator == nil {
		return
	}
	shards = shards[r.rng.IntN(len(shards)-1):][:2]
	owner := r.moveOwnerFrom(coordinator, pick(r.rng, shards))
	if owner == nil {
		return
	}
	left, right := pick(r.rng, keysOf(shards[0])), pick(r.rng, keysOf(shards[1]))
	steps, passed := r.holdRequests(coordinator, owner), r.rng.IntN(3*decideRequest)
	for range 2 + r.rng.IntN(4) {
		r.startRequest(pick(r.rng, []*member{coordinator, pick(r.rng, r.gateways())}), func(c *traffic.Client) history.Request {
			return rangeWrite(c, left, right, r.traffic.Seen())
		})
	}
	steps.pass(passed)
	for _, key := range []int{left, right} {
		r.startRequest(pick(r.rng, r.gateways()), func(*traffic.Client) history.Request { return getKey(key) })
		r.startRequest(pick(r.rng, r.gateways()), putting(key))
	}
	f, victim := pick(r.rng, faultsNamed("kill", "pause", "reset", "half-open", "slow-disk")), pick(r.rng, []*member{coordinator, owner})
	r.Note("FAULT %s: %s, after %d messages between %s (coordinator) and %s (owner)", f, victim.Name, passed, coordinator.Name, owner.Name)
	r.Counts["faults"]++
	r.Counts["held steps"]++
	f.inject(r, victim, pick(r.rng, r.others(victim)))
	r.operateOn(shards, pick(r.rng, []string{"merge", "split", "transfer", "move-leader"}), victim)
	time.Sleep(between(r.rng, 200*time.Millisecond, 6*time.Second))
}

// moveOwnerFrom transfers a shard if m owns it. It returns the owner, or nil if that is unknown.
func (r *round) moveOwnerFrom(m *member, shard *kvdpb.ShardInfo) *member {
	if shard.OwnerMemberName != m.Name {
		return r.member(shard.OwnerMemberName)
	}
	i := slices.IndexFunc(shard.Replicas, func(p *kvdpb.ShardReplica) bool { return p.MemberName != m.Name })
	if i < 0 || within(callTimeout, func(ctx context.Context) error {
		_, err := m.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: shard.Id, MemberId: shard.Replicas[i].MemberId})
		return err
	}) != nil {
		return nil
	}
	return r.member(shard.Replicas[i].MemberName)
}
