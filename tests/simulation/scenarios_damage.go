package simulation

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// shortLog holds flags that truncate the Raft log early, so that a member that was down needs a
// snapshot.
var shortLog = []string{"--snapshot-count=20", "--snapshot-catchup-entries=5"}

// largeKey has a value that is large enough to be stored in a blob file.
const largeKey = "large"

// damageOwnerWhileAnotherLags starts a member that needs a snapshot, which the shard's corrupt
// owner cannot send. The owner must transfer the shard to the third member.
func damageOwnerWhileAnotherLags(s *spread) {
	owner, lagging := s.damageOwner()
	lagging.Start()
	s.eventually("the lagging member catches up", func(ctx context.Context) error { return lagging.probe(ctx, "/readyz") })
	s.awaitRebuild(owner)
}

// damageOwnerWhileAnotherIsDown corrupts the replica that should own the shard, while a missing
// member prevents its rebuild. The shard must move once, and not back and forth.
func damageOwnerWhileAnotherIsDown(s *spread) {
	owner, down := s.damageOwner()
	s.eventually("an intact replica serves the large value", func(ctx context.Context) error {
		_, err := owner.cli.Get(ctx, largeKey)
		return err
	})
	before := s.onlyShard(owner).Epoch
	time.Sleep(10 * time.Second)
	if after := s.onlyShard(owner).Epoch; after != before {
		s.Fail("the shard's owner changed %d times while its preferred owner was damaged", after-before)
	}
	down.Start()
	s.awaitRebuild(owner)
}

// damageOwner kills the member that the first member would choose as its successor, and truncates
// the log that the killed member needs. It then corrupts the first member's blob files, and makes
// that member the sequencer and the shard's preferred owner before it notices the corruption.
func (s *spread) damageOwner() (owner, down *member) {
	owner = s.members[0]
	s.awaitService(s.members)
	s.do(owner, clientv3.OpPut(largeKey, strings.Repeat("v", 8<<10)))
	shard := s.onlyShard(owner)
	isOwner := func(r *kvdpb.ShardReplica) bool { return r.MemberName == owner.Name }
	ownerID := shard.Replicas[slices.IndexFunc(shard.Replicas, isOwner)].MemberId
	others := slices.DeleteFunc(shard.Replicas, isOwner)
	down, intact := s.member(others[0].MemberName), s.member(others[1].MemberName)

	s.Note("FAULT kill: %s", down.Name)
	down.Kill()
	for range 250 {
		s.until(recoveryTimeout, "the log grows", func(ctx context.Context) error { return s.putAndGet(ctx, owner, s.keys[0]) })
		time.Sleep(40 * time.Millisecond)
	}

	owner.Stop()
	// Truncating the log flushes the store, and the following compaction would find the corruption.
	owner.Flags = slices.DeleteFunc(owner.Flags, func(flag string) bool { return slices.Contains(shortLog, flag) })
	files := owner.glob("/data/shards/*/*/*.blob")
	s.Note("FAULT damage to %s of %s", files, owner.Name)
	if err := owner.eachFile(files, flipBytes(0.5)); err != nil || len(files) == 0 {
		s.Fail("damaging %v: %v", files, err)
	}
	owner.Start()
	s.eventually("the damaged member is the sequencer and the owner", func(ctx context.Context) error {
		status, err := s.status(ctx, owner)
		if err != nil {
			return err
		}
		if status.LeaderMemberId != ownerID {
			_, err := intact.cli.MoveLeader(ctx, ownerID)
			return errors.Join(errors.New("another member was the sequencer"), err)
		}
		_, err = owner.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: shard.Id, MemberId: ownerID})
		return err
	})
	if now := s.onlyShard(owner).OwnerMemberName; now != owner.Name {
		s.Fail("%s owns the shard, although nothing has read the damaged file of %s", now, owner.Name)
	}
	return owner, down
}

func (s *spread) onlyShard(via *member) *kvdpb.ShardInfo {
	shards, err := via.shards(callTimeout)
	if len(shards) != 1 {
		s.Fail("%d shards are listed instead of one: %v", len(shards), err)
	}
	return shards[0]
}

// awaitRebuild waits until the damaged member can hash all its data, the status reports no problem,
// and all members serve.
func (s *spread) awaitRebuild(damaged *member) {
	s.eventually("the damaged replica is rebuilt", func(ctx context.Context) error {
		if _, err := damaged.cli.HashKV(ctx, damaged.ClientURL(), 0); err != nil {
			return err
		}
		return s.healthy(ctx)
	})
	s.awaitService(s.members)
}
