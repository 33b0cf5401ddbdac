package simulation

import (
	"context"
	"errors"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// readAtReplacedOwner replaces an owner that still reaches the sequencer, and does not learn of its
// successor. Only the read lease then keeps it from returning an old value. The fast failover ends
// well within that lease, so the successor must wait for it to expire.
func readAtReplacedOwner(s *spread) {
	s.awaitService(s.members)
	shard := s.firstShard(s.members[0])
	var holders, rest []*member
	for _, m := range s.members {
		if replicaOn(shard, m) != nil {
			holders = append(holders, m)
		} else {
			rest = append(rest, m)
		}
	}
	owner, followers, sequencerID := holders[0], holders[1:], s.memberID(rest[0])
	s.eventually("the owner and the sequencer are apart", func(ctx context.Context) error {
		if _, err := owner.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: shard.Id, MemberId: replicaOn(shard, owner).MemberId}); err != nil {
			return err
		}
		sequencer := s.sequencer()
		if sequencer == nil {
			return errors.New("no member runs the sequencer")
		}
		_, err := sequencer.cli.MoveLeader(ctx, sequencerID)
		return err
	})
	time.Sleep(time.Second)
	s.do(owner, clientv3.OpPut(firstShardKey, "old"))
	s.get(owner, firstShardKey)

	s.Note("FAULT %s loses its followers and all Raft connections", owner.Name)
	s.setLinks(owner, rest, stalled(whole.RaftConns), stalled(whole.RaftConns))
	s.setLinks(owner, followers, cut, cut)
	for _, m := range followers {
		s.Network.ResetEnds(owner.Machine, m.Machine, whole.RaftConns)
		s.Network.ResetEnds(m.Machine, owner.Machine, whole.RaftConns)
	}
	// A put that was forwarded to the old owner would wait for longer than the read lease.
	time.Sleep(100 * time.Millisecond)
	s.eventually("a put at the new owner", func(ctx context.Context) error {
		_, err := followers[0].cli.Put(ctx, firstShardKey, "new")
		return err
	})
	_ = within(time.Second, func(ctx context.Context) error { // the get may fail
		got, err := owner.cli.Get(ctx, firstShardKey)
		if err == nil && string(got.Kvs[0].Value) != "new" {
			s.Fail("a linearizable get returns a replaced value at the former owner")
		}
		return err
	})
	s.heal()
	s.awaitService(s.members)
}

func (s *spread) firstShard(via *member) *kvdpb.ShardInfo {
	var shards []*kvdpb.ShardInfo
	s.eventually("the shards are listed", func(context.Context) (err error) {
		shards, err = via.shards(callTimeout)
		return err
	})
	return shards[0]
}

func (s *spread) memberID(m *member) uint64 { return s.get(m, firstShardKey).Header.MemberId }

// replicaOn returns a member's replica of a shard, or nil.
func replicaOn(shard *kvdpb.ShardInfo, m *member) *kvdpb.ShardReplica {
	if i := slices.IndexFunc(shard.Replicas, func(r *kvdpb.ShardReplica) bool { return r.MemberName == m.Name }); i >= 0 {
		return shard.Replicas[i]
	}
	return nil
}
