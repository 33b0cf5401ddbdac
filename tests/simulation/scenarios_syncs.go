package simulation

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// restartWithSlowDisks makes every fsync take at least the given time. It also restarts all
// members, so that no running process has ever measured a faster fsync. It waits until the
// sequencer's member owns all shards, and returns that member.
func (s *spread) restartWithSlowDisks(sync time.Duration) *member {
	for _, m := range s.members {
		m.Kill()
		m.MinSyncTime = sync
	}
	for _, m := range s.members {
		m.Start()
	}
	s.awaitService(s.members)
	return s.awaitSoleOwner()
}

// awaitSoleOwner waits until the sequencer's member owns all shards, and returns that member.
func (s *spread) awaitSoleOwner() (leader *member) {
	s.eventually("the sequencer owns all shards", func(context.Context) error {
		if leader = s.sequencer(); leader == nil {
			return errors.New("no member runs the sequencer")
		}
		shards, err := leader.shards(callTimeout) // takes a round trip, which may be long
		if err != nil {
			return err
		}
		if slices.ContainsFunc(shards, func(i *kvdpb.ShardInfo) bool { return i.OwnerMemberName != leader.Name }) {
			return errors.New("another member owns a shard")
		}
		return s.idle()
	})
	return leader
}

// powerOffAfterBackgroundSync checks that a write is on the disks of a quorum when it is
// acknowledged.
func powerOffAfterBackgroundSync(s *spread) {
	s.powerOffAfterPut("leader", "yes", true)
	s.powerOffAfterPut("follower", "yes", false)
	// Test a large value too. The leader first writes such a value to a temporary (spool) file. The
	// follower's acknowledgment therefore arrives before the leader has written the entry to its
	// own Raft log.
	large := make([]byte, 1<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(large)
	s.powerOffAfterPut("large", string(large), true)
}

// powerOffAfterPut checks that an acknowledged put survives a power loss of all members. Only the
// leader and one follower receive the put. One of these two members has a slow disk, and the other
// stays off after the power loss. The put therefore survives only if the slow disk had synced it
// before the acknowledgment.
func (s *spread) powerOffAfterPut(key, value string, leaderIsSlow bool) {
	leader := s.restartWithSlowDisks(2 * time.Millisecond)
	slow, lost, far := leader, s.others(leader)[0], s.others(leader)[1]
	if !leaderIsSlow {
		slow, lost = lost, slow
	}
	s.must("a first put", func(ctx context.Context) error { return s.putAndGet(ctx, leader, s.keys[0]) })
	s.setLinks(far, s.others(far), whole.Link{Cut: true}, whole.Link{Cut: true})
	slow.MinSyncTime = 100 * time.Millisecond
	s.do(leader, clientv3.OpPut(key, value))
	s.Note("FAULT blackout, after which %s stays off", lost.Name)
	for _, m := range s.members {
		m.PowerOff()
	}
	s.setLinks(far, s.others(far), whole.Link{}, whole.Link{})
	slow.MinSyncTime = 0
	slow.Start()
	far.Start()
	s.eventually("a read", func(ctx context.Context) error {
		got, err := far.cli.Get(ctx, key, clientv3.WithCountOnly())
		if err == nil && got.Count == 0 {
			s.Fail("an acknowledged write is lost: %q", key)
		}
		return err
	})
	lost.Start()
	s.awaitService(s.members)
}

// powerOffSoleVoter tests a cluster of one voter and one learner. The voter must sync a Raft log
// entry before it acknowledges the write. The test writes roles instead of keys, because roles are
// stored in the placement group, which the learner replicates.
func powerOffSoleVoter(s *spread) {
	voter := s.restartWithSlowDisks(2 * time.Millisecond)
	s.join(voter)
	s.awaitReady("after the learner has joined")
	for _, role := range []string{"first", "acknowledged"} {
		time.Sleep(time.Second)
		s.must("adding a role", func(ctx context.Context) error { _, err := voter.cli.RoleAdd(ctx, role); return err })
		voter.MinSyncTime = 100 * time.Millisecond
	}
	s.Note("FAULT power-loss: %s", voter.Name)
	voter.PowerOff()
	voter.MinSyncTime = 0
	voter.Start()
	s.eventually("a read", func(ctx context.Context) error {
		_, err := voter.cli.RoleGet(ctx, "acknowledged")
		if errors.Is(err, rpctypes.ErrRoleNotFound) {
			s.Fail("an acknowledged write is lost")
		}
		return err
	})
}
