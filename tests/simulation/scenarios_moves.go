package simulation

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// blackoutAfterMove moves a replica of an idle shard, cuts the power of all members, and restarts
// all but one of the members that hold the shard. The other two replicas can form a quorum only if
// the move was durable on their disks.
func blackoutAfterMove(s *spread) {
	first := s.members[0]
	o := &operator{round: s.round, rng: rand.New(rand.NewPCG(s.seed, 3)), via: first}
	list := func(context.Context) (err error) {
		o.shards, err = first.shards(callTimeout)
		return errors.Join(err, s.idle())
	}
	s.eventually("the cluster is healthy", s.healthy)
	s.eventually("the shard is idle", list)
	s.must("moving a replica", func(ctx context.Context) error { return move(ctx, o) })
	s.eventually("the move finishes", list)
	time.Sleep(time.Second)

	lost := s.member(pick(s.rng, o.shards[0].Replicas).MemberName)
	s.Note("FAULT blackout, after which %s stays off", lost.Name)
	for _, m := range s.members {
		m.PowerOff()
	}
	for _, m := range s.others(lost) {
		m.Start()
	}
	via := s.others(lost)[0]
	s.eventually("the moved shard serves", func(ctx context.Context) error { return s.putAndGet(ctx, via, s.keys[0]) })
}

// moveToFullDisk fills a member's disk before its new replica gets the leader's first message. The
// paused replica drops that append. The move must finish once the disk has space again.
func moveToFullDisk(s *spread) {
	// The first member leads the placement group, whose messages must reach the target.
	first := s.members[0]
	var shards []*kvdpb.ShardInfo
	s.eventually("the shards are listed", func(context.Context) (err error) {
		shards, err = first.shards(callTimeout)
		return err
	})
	hosts := func(shard *kvdpb.ShardInfo, m *member) bool {
		return slices.ContainsFunc(shard.Replicas, func(r *kvdpb.ShardReplica) bool { return r.MemberName == m.Name })
	}
	i := slices.IndexFunc(shards, func(shard *kvdpb.ShardInfo) bool { return hosts(shard, first) && shard.OwnerMemberName != first.Name })
	if i < 0 {
		s.Fail("%s is not a follower of any shard", first.Name)
	}
	owner := s.member(shards[i].OwnerMemberName)
	target := s.members[slices.IndexFunc(s.members, func(m *member) bool { return !hosts(shards[i], m) })]

	s.Network.Set(owner.Machine, target.Machine, stalled(whole.RaftConns))
	s.must("starting a move", func(ctx context.Context) error {
		_, err := first.admin().Move(ctx, &kvdpb.ShardMoveRequest{
			Id: shards[i].Id, FromMemberId: s.ids[0], ToMemberId: s.ids[target.Number-1], NoWait: true,
		})
		return err
	})
	// The writes make the leader send an append before its next heartbeat.
	for began := s.Now(); s.Now()-began < 200*time.Millisecond; {
		s.do(owner, clientv3.OpPut(s.keys[i], "v"))
	}
	s.Note("FAULT low-disk: %s, which joins shard %d", target.Name, shards[i].Id)
	target.Disk.Fill(1 << 20)
	time.Sleep(time.Second) // long enough for the member to pause its replicas
	s.Network.Set(owner.Machine, target.Machine, whole.Link{})
	time.Sleep(stepTime)
	s.heal()
	s.checkOperationsFinish()
	s.awaitService(s.members)
}
