package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// These scenarios replace the sequencer without its knowledge, and check that votes confirm nothing
// that arrives afterward.

// putEventually writes a value through a member once the cluster has failed over.
func (s *spread) putEventually(via *member, value string) (revision int64) {
	s.until(recoveryTimeout, "a put at the new leader", func(context.Context) error {
		return within(100*time.Millisecond, func(ctx context.Context) error {
			resp, err := via.cli.Put(ctx, firstShardKey, value)
			if err == nil {
				revision = resp.Header.Revision
			}
			return err
		})
	})
	return revision
}

// expectNoStaleRead starts a get, which may fail but must not return less than the given revision.
func (s *spread) expectNoStaleRead(via *member, revision int64) {
	s.working.Go(func() {
		_ = within(callTimeout, func(ctx context.Context) error {
			got, err := via.cli.Get(ctx, firstShardKey)
			if err == nil && got.Kvs[0].ModRevision < revision {
				s.Fail("a linearizable get through %s returns a replaced value", via.Name)
			}
			return err
		})
	})
}

// expectNoStaleRevision starts a read of all shards at a revision that a successor has assigned.
// The gateway itself asks the sequencer, and must not be told that this revision is in the future.
func (s *spread) expectNoStaleRevision(via *member, revision int64) {
	s.working.Go(func() {
		_ = within(callTimeout, func(ctx context.Context) error {
			_, err := via.cli.Get(ctx, "k", clientv3.WithPrefix(), clientv3.WithRev(revision))
			if errors.Is(err, rpctypes.ErrFutureRev) {
				s.Fail("%s reports a replaced sequencer's revision", via.Name)
			}
			return err
		})
	})
}

// delayVotesOfReplacedLeader holds back the votes for one round until the leader has been replaced.
// A later request then gets those votes, followed by votes of the new term.
func delayVotesOfReplacedLeader(s *spread) {
	s.awaitService(s.members)
	leader := s.awaitSoleOwner()
	s.get(leader, firstShardKey)
	s.Note("FAULT %s receives nothing, and is suspended with a round in flight", leader.Name)
	s.setLinks(leader, s.others(leader), whole.Link{}, cut)
	s.expectNoStaleRevision(leader, 1)
	time.Sleep(20 * time.Millisecond)
	leader.Suspend()
	revision := s.putEventually(s.others(leader)[0], "new")
	leader.Resume()
	s.expectNoStaleRevision(leader, revision)
	time.Sleep(20 * time.Millisecond)
	s.setLinks(leader, s.others(leader), stalled(whole.RaftConns), stalled(whole.RaftConns))
	time.Sleep(time.Second)
	s.heal()
	s.working.Wait()
	s.awaitService(s.members)
}

// voteInMinorityAfterGrowth adds two voters to three, and then separates the leader and a follower
// from the others. Their two votes were a quorum before.
func voteInMinorityAfterGrowth(s *spread) {
	s.awaitService(s.members)
	leader := s.awaitSoleOwner()
	minority := []*member{leader, s.others(leader)[0]}
	for range 2 {
		s.join(leader)
		s.awaitReady("after a learner was added")
		s.promote(leader, s.members[len(s.members)-1])
	}
	s.eventually("the shard has five voters", func(ctx context.Context) error {
		if n := len(s.firstShard(leader).Replicas); n < len(s.members) {
			return fmt.Errorf("it has %d replicas", n)
		}
		return errors.Join(s.idle(), s.healthy(ctx))
	})
	s.do(minority[1], clientv3.OpPut(firstShardKey, "old"))
	s.get(minority[1], firstShardKey)
	s.Note("FAULT %s and %s are suspended and cut off", minority[0].Name, minority[1].Name)
	s.readInMinority(minority, func(revision int64) { s.expectNoStaleRead(minority[1], revision) })
}

// readInMinority suspends and cuts off some members while the others accept a put. It calls read
// with that put's revision just before they resume, and then heals the cluster.
func (s *spread) readInMinority(minority []*member, read func(revision int64)) {
	majority := slices.DeleteFunc(slices.Clone(s.members), func(m *member) bool { return slices.Contains(minority, m) })
	for _, m := range minority {
		m.Suspend()
		s.setLinks(m, majority, cut, cut)
	}
	read(s.putEventually(majority[0], "new"))
	for _, m := range minority {
		m.Resume()
	}
	time.Sleep(time.Second)
	s.heal()
	s.working.Wait()
	s.awaitService(s.members[:s.initialMembers])
}

// voteWithoutRight separates the leader, one of the other four voters and both non-voting members
// from the rest. They are a majority of the members, but not of the voters.
func voteWithoutRight(s *spread) {
	s.awaitService(s.members)
	ids := map[*member]uint64{}
	for _, m := range s.members {
		ids[m] = s.memberID(m)
	}
	// The five initial members with the lowest IDs vote, and the first three hold the first shard.
	byID := slices.SortedFunc(slices.Values(s.members), func(a, b *member) int { return cmp.Compare(ids[a], ids[b]) })
	minority := byID[3:]
	leader := minority[0]
	s.eventually("the sequencer is in the minority", func(ctx context.Context) error {
		_, err := s.awaitLeader().cli.MoveLeader(ctx, ids[leader])
		return err
	})
	s.get(leader, firstShardKey)
	s.expectNoStaleRevision(leader, 1)
	s.working.Wait()
	s.Note("FAULT %s, another voter and the non-voting members are suspended and cut off", leader.Name)
	s.readInMinority(minority, func(revision int64) { s.expectNoStaleRevision(leader, revision) })
}

// voteAfterRestart restarts a member that has helped to replace the leader. Only its disk tells it
// of the new term when the former leader asks for its vote.
func voteAfterRestart(s *spread) {
	s.awaitService(s.members)
	leader := s.awaitSoleOwner()
	voter, other := s.others(leader)[0], s.others(leader)[1]
	s.get(leader, firstShardKey)
	s.Note("FAULT %s is suspended and cut off", leader.Name)
	leader.Suspend()
	s.setLinks(leader, s.others(leader), cut, cut)
	revision := s.putEventually(other, "new")
	s.Note("FAULT %s is killed, and %s restarts without Raft connections", other.Name, voter.Name)
	other.Kill()
	voter.PowerOff()
	s.setLinks(leader, s.others(leader), stalled(whole.RaftConns), stalled(whole.RaftConns))
	voter.Start()
	time.Sleep(time.Second)
	leader.Resume()
	time.Sleep(1050 * time.Millisecond) // the handshake with a restarted member waits for witnesses
	s.expectNoStaleRevision(leader, revision)
	time.Sleep(time.Second)
	s.heal()
	s.working.Wait()
	s.awaitService(s.members)
}

// delayConfirmedWrite keeps a confirmed write waiting for its latch while the sequencer is
// replaced. The shard keeps its owner, and commits a revision of the new sequencer first.
func delayConfirmedWrite(s *spread) {
	s.awaitService(s.members)
	shard := s.firstShard(s.members[0])
	owner := s.members[slices.IndexFunc(s.members, func(m *member) bool { return replicaOn(shard, m) != nil })]
	s.eventually("the sequencer's member has a replica", func(ctx context.Context) error {
		_, err := s.awaitLeader().cli.MoveLeader(ctx, s.memberID(owner))
		return err
	})
	s.eventually("the sequencer's member owns the shard", func(ctx context.Context) error {
		_, err := owner.admin().Transfer(ctx, &kvdpb.ShardTransferRequest{Id: shard.Id, MemberId: s.memberID(owner)})
		return err
	})
	others := s.others(owner)
	i := slices.IndexFunc(others, func(m *member) bool { return replicaOn(shard, m) != nil })
	follower := others[i]
	rest := slices.Delete(others, i, i+1)
	slow := whole.Link{Delay: 350 * time.Millisecond}
	s.setLinks(owner, []*member{follower}, slow, slow)
	s.setLinks(owner, rest, whole.Link{Delay: 5 * time.Millisecond}, whole.Link{})
	for range 20 { // lets the pipeline learn that commits are slow enough to overlap
		s.do(owner, clientv3.OpPut(firstShardKey, "old"))
	}

	rejected := s.metric(owner, "kvd_shard_commands_rejected_total")
	s.Note("FAULT %s keeps only its Raft connections to %s", owner.Name, follower.Name)
	s.setLinks(owner, rest, stalled(whole.RaftConns), stalled(whole.RaftConns))
	put := func(key string) {
		s.working.Go(func() {
			if err := within(callTimeout, func(ctx context.Context) error { _, err := owner.cli.Put(ctx, key, "v"); return err }); err != nil {
				s.Fail("a put at an owner with quorum fails: %v", err)
			}
		})
		time.Sleep(10 * time.Millisecond)
	}
	put(firstShardKey)
	put(firstShardKey)
	for _, m := range rest {
		s.Network.ResetEnds(m.Machine, owner.Machine, whole.RaftConns)
	}
	time.Sleep(350 * time.Millisecond)
	put("k00/other")
	time.Sleep(2 * time.Second)
	if s.metric(owner, "kvd_shard_commands_rejected_total") > rejected {
		s.Fail("the shard rejected a write whose revision came from a replaced sequencer")
	}
	s.heal()
	s.working.Wait()
	s.awaitService(s.members)
}

// replaceLeadersWithWrongClocks cuts off a leader whose clocks stand still, run slowly or run fast,
// while the other members' clocks err in the opposite direction.
func replaceLeadersWithWrongClocks(s *spread) {
	for _, rates := range [][2]float64{{0, 1}, {0.1, 4}, {4, 0.5}} {
		s.awaitService(s.members)
		leader := s.awaitSoleOwner()
		s.do(leader, clientv3.OpPut(firstShardKey, "old"))
		s.Note("FAULT the clocks of %s run at %v times their speed, and the others at %v", leader.Name, rates[0], rates[1])
		stop := make(chan struct{})
		var clocks sync.WaitGroup
		clocks.Go(func() { leader.RunClocks(rates[0], stop) })
		for _, m := range s.others(leader) {
			clocks.Go(func() { m.RunClocks(rates[1], stop) })
		}
		s.get(leader, firstShardKey)
		s.setLinks(leader, s.others(leader), cut, cut)
		for _, m := range s.others(leader) {
			s.Network.ResetEnds(m.Machine, leader.Machine, whole.RaftConns)
		}
		revision := s.putEventually(s.others(leader)[0], "new")
		for _, m := range s.members {
			s.expectNoStaleRead(m, revision)
			s.expectNoStaleRevision(m, revision)
		}
		time.Sleep(time.Second)
		close(stop)
		clocks.Wait()
		s.heal()
		s.working.Wait()
	}
	s.awaitService(s.members)
}
