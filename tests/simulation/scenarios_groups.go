package simulation

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/internal/whole"
	"github.com/kvd-io/kvd/tests/traffic"
)

// The scenarios in this file stop a parallel commit at one of its messages, to test the safety
// rules of package coordinator. The history check finds the violations.

// These are indexes of test keys, and of the shards that contain them.
const leftKey, rightKey, otherKey = 0, 1, 2

const (
	// graceTime is how long a reservation outlives the connection to its coordinator.
	graceTime = 500 * time.Millisecond
	// stallTime is how long a coordinator waits for a reservation.
	stallTime = time.Second
	// inquiryTime is enough for an owner without a decision to query the other shards. It is too
	// short for a reservation or a connection to time out.
	inquiryTime = 1500 * time.Millisecond
	// cleanupTime is enough for the owners to finish a group without its coordinator.
	cleanupTime = 4500 * time.Millisecond
)

// groupCluster has three shards with different owners. The coordinator owns otherKey.
type groupCluster struct {
	*spread
	coordinator, left, right *member
	shards                   []*kvdpb.ShardInfo
}

func groupScenario(name string, story func(groupCluster)) scenario {
	return scenario{name: name, members: 3, shards: 3, anyLevel: true, story: func(s *spread) {
		g := groupCluster{spread: s, coordinator: s.members[0], left: s.members[1], right: s.members[2]}
		s.eventually("the shards are listed", func(context.Context) (err error) {
			g.shards, err = g.coordinator.shards(callTimeout)
			return err
		})
		for shard, owner := range []*member{leftKey: g.left, rightKey: g.right, otherKey: g.coordinator} {
			g.transfer(shard, owner)
		}
		s.startWorkloads()
		s.checkService()
		g.write(g.coordinator, leftKey, rightKey)
		time.Sleep(stepTime)
		story(g)
		s.heal()
		s.stopWorking()
		s.finalChecks()
	}}
}

func (g groupCluster) transfer(shard int, to *member) {
	g.eventually("the shard is transferred", func(ctx context.Context) error {
		_, err := to.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: g.shards[shard].Id, MemberId: g.ids[to.Number-1]})
		return err
	})
}

// moveSequencer lets an owner reach the sequencer although the coordinator's messages are held.
func (g groupCluster) moveSequencer(to *member) {
	g.must("moving the sequencer", func(ctx context.Context) error {
		_, err := g.coordinator.cli.MoveLeader(ctx, g.ids[to.Number-1])
		return err
	})
}

func (g groupCluster) write(via *member, keys ...int) (revision int64) {
	c := g.newClient(via)
	g.until(recoveryTimeout, "a write succeeds", func(ctx context.Context) error {
		op, err := c.Do(ctx, putAll(c, keys))
		revision = op.Revision()
		return err
	})
	return revision
}

// holdGroup starts a group of two transactions, and holds one of its messages to or from the right
// shard. The first writes both shards. The second fails its compare and reads that write.
func (g groupCluster) holdGroup(message int) {
	steps := g.holdRequests(g.coordinator, g.right)
	// Both wait for this earlier group, whose decision travels with their Acquire step.
	g.startRequest(g.coordinator, putting(leftKey, rightKey))
	g.startRequest(g.coordinator, putting(leftKey, rightKey))
	g.startRequest(g.coordinator, func(c *traffic.Client) history.Request {
		request := putAll(c, []int{leftKey, rightKey})
		request.Txn.Compare = []*pb.Compare{{Key: []byte(traffic.Key(leftKey)), Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{}}}
		request.Txn.Failure = []*pb.RequestOp{history.Part(getKey(leftKey))}
		return request
	})
	steps.pass(decideRequest + message)
}

// evictRemovedRecords commits so many groups that, with small limits, their shards no longer
// remember the records that they removed earlier.
func (g groupCluster) evictRemovedRecords(via *member, keys ...int) {
	for range 20 {
		g.write(via, keys...)
	}
}

// delayPart lets a later revision, a write and an inquiry overtake a shard's part.
func delayPart(g groupCluster) {
	first := g.traffic.Seen() + 1
	watch := g.left.cli.Watch(context.Background(), traffic.Key(rightKey), clientv3.WithFromKey(), clientv3.WithRev(first))
	g.holdGroup(stageRequest)
	g.moveSequencer(g.left)
	g.startRequest(g.coordinator, putting(otherKey))
	g.startRequest(g.right, func(c *traffic.Client) history.Request {
		return history.Request{Put: c.Put([]byte(traffic.Key(rightKey) + "/unlatched"))}
	})
	time.Sleep(inquiryTime)
	g.heal()
	g.expectEvents(watch, first, first+3)
}

// losePart delivers a part after its reservation has expired and the other shard has aborted.
func losePart(g groupCluster) {
	g.holdGroup(stageRequest)
	g.coordinator.Pause()
	g.Network.ResetEnds(g.right.Machine, g.coordinator.Machine, whole.RequestConns)
	time.Sleep(cleanupTime)
}

// loseStageResponse lets the shards commit and forget a group before its coordinator asks again.
func loseStageResponse(g groupCluster) {
	g.holdGroup(stageResponse)
	g.coordinator.Pause()
	g.Network.ResetEnds(g.coordinator.Machine, g.right.Machine, whole.RequestConns)
	time.Sleep(cleanupTime)
	g.evictRemovedRecords(g.left, leftKey, rightKey)
}

// loseDecision makes a shard query the outcome long after the other shard has applied it.
func loseDecision(g groupCluster) {
	g.holdGroup(decideRequest)
	g.evictRemovedRecords(g.coordinator, leftKey, otherKey)
	time.Sleep(inquiryTime)
}

// transferReservedShard checks that a handover waits for a group that already has its revisions.
func transferReservedShard(g groupCluster) {
	g.checkReservationLasts(func() { g.transfer(rightKey, g.left) })
}

// cancelMergeOfReservedShard cancels a merge before the right shard could freeze.
func cancelMergeOfReservedShard(g groupCluster) {
	g.checkReservationLasts(func() {
		g.must("canceling a merge", func(ctx context.Context) error {
			admin, id := g.left.admin(), g.shards[leftKey].Id
			_, err := admin.Merge(ctx, &kvdpb.ShardMergeRequest{Id: id, NoWait: true})
			if err == nil {
				_, err = admin.Cancel(ctx, &kvdpb.ShardCancelRequest{Id: id})
			}
			return err
		})
	})
}

// checkReservationLasts runs an operation while the right shard waits for its part. No revision may
// be skipped.
func (g groupCluster) checkReservationLasts(operate func()) {
	before := g.traffic.Seen()
	g.holdGroup(stageRequest)
	g.moveSequencer(g.left)
	g.working.Go(operate)
	time.Sleep(inquiryTime)
	g.heal()
	g.working.Wait()
	if used := g.write(g.coordinator, otherKey) - before; used != 3 {
		g.Fail("3 writes used %d revisions", used)
	}
}

// mergeReservedShard ends the right shard's reservation, and merges that shard into the left one
// before the group reserves the left one. The merged shard then queries itself for the right part.
func mergeReservedShard(g groupCluster) {
	g.holdRequests(g.coordinator, g.left)
	g.startRequest(g.coordinator, putting(leftKey, rightKey))
	g.moveSequencer(g.right)
	g.Network.ResetEnds(g.right.Machine, g.coordinator.Machine, whole.RequestConns)
	time.Sleep(graceTime)
	g.must("merging the shards", func(ctx context.Context) error {
		_, err := g.right.admin().Merge(ctx, &kvdpb.ShardMergeRequest{Id: g.shards[leftKey].Id})
		return err
	})
	g.heal()
	// Pass the request for revisions and its response, and hold the right part.
	steps := g.holdRequests(g.coordinator, g.right)
	time.Sleep(stepTime)
	steps.pass(2)
	time.Sleep(inquiryTime)
}

// delayReservation holds a shard's Acquire step. If the other shard already had its part, it would
// query the outcome and abort in that time.
func delayReservation(g groupCluster) {
	g.holdRequests(g.coordinator, g.right)
	g.startRequest(g.coordinator, func(c *traffic.Client) history.Request {
		request, create := putAll(c, []int{leftKey}), c.Put([]byte(traffic.Key(rightKey)+"/new"))
		request.Txn.Success = append(request.Txn.Success, history.Part(history.Request{Put: create}))
		return request
	})
	time.Sleep(stallTime + inquiryTime)
}

// queryDeposedOwner lets two shards commit a group without its coordinator, and kills their owner.
// The coordinator then reaches only a former owner that does not know that it was replaced.
func queryDeposedOwner(g groupCluster) {
	stallRaft(g.round, g.right, nil)
	g.right.Pause()
	g.write(g.coordinator, rightKey)
	g.transfer(rightKey, g.left)
	// After a transaction with several owners, the sequencer's member coordinates the next one too.
	g.write(g.coordinator, leftKey, rightKey, otherKey)
	time.Sleep(stepTime)
	steps := g.holdRequests(g.coordinator, g.left)
	g.startRequest(g.coordinator, putting(leftKey, rightKey))
	steps.pass(stageResponse)
	time.Sleep(inquiryTime)
	g.left.Kill()
	g.Network.ResetEnds(g.coordinator.Machine, g.left.Machine, whole.RequestConns)
	g.right.Resume()
	time.Sleep(inquiryTime)
}

// extendGroup sends two transactions while a group with local owners waits for a latch. The first
// may join the group. The second may not, because a put has latched one of its keys.
func extendGroup(g groupCluster) {
	const freeKey, latchedKey = otherKey + 1, otherKey + 2 // in the same shard as otherKey
	g.transfer(rightKey, g.coordinator)
	g.write(g.coordinator, rightKey, otherKey)
	// The first put holds its latch for one round trip, during which all other requests arrive.
	g.setRoundTrip(4 * stepTime)
	for _, keys := range [][]int{{rightKey}, {rightKey, otherKey}, {latchedKey}, {rightKey, freeKey}, {rightKey, latchedKey}} {
		g.startRequest(g.coordinator, putting(keys...))
	}
	g.working.Wait()
}
