package simulation

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"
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
