package simulation

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// These are the times for which writes may fail after the leader's process has exited, and after
// the leader has gone silent. The latter is an election timeout and a few commits.
const exitFailover, silentFailover = 200 * time.Millisecond, 1200 * time.Millisecond

// failOverFromSilentLeader cuts the power of the leader's machine and freezes the leader's process,
// each in a busy and in an idle cluster. Neither failure closes a connection.
func failOverFromSilentLeader(s *spread) {
	for i := range 4 {
		s.awaitService(s.members)
		time.Sleep(3*time.Second + time.Duration(s.rng.Int64N(int64(time.Second))))
		if i%2 == 0 {
			s.awaitService(s.members)
		}
		leader := s.awaitLeader()
		if i < 2 {
			leader.PowerOff()
		} else {
			leader.Pause()
		}
		s.checkFailover(leader, "went silent", silentFailover)
	}
}

// timeFailovers kills the leader's process, and hangs the leader's disk.
func timeFailovers(s *spread) {
	for range 3 {
		s.awaitService(s.members)
		leader := s.awaitSoleOwner()
		leader.Kill()
		s.checkFailover(leader, "was killed", exitFailover)

		s.awaitService(s.members)
		time.Sleep(time.Minute + upTo(s.rng, time.Second))
		leader = s.awaitSoleOwner()
		leader.HangDisk()
		s.checkFailover(leader, "lost its disk", silentFailover)
	}
}

// checkFailover checks how soon the other members write to all shards again, and heals the fault.
func (s *spread) checkFailover(leader *member, fault string, limit time.Duration) {
	began := s.Now()
	var writers errgroup.Group
	for _, m := range s.others(leader) {
		for _, key := range s.keys {
			writers.Go(func() error { return m.putSoon(key + m.Name) })
		}
	}
	err := writers.Wait()
	took := s.Now() - began
	s.Note("failover took %v after %s %s", took, leader.Name, fault)
	if err != nil || took > limit {
		s.Fail("writes resumed %v after the leader %s, error %v", took, fault, err)
	}
	s.heal()
}

// putSoon repeats a put with a short timeout until it succeeds.
func (m *member) putSoon(key string) (err error) {
	const timeout = 100 * time.Millisecond
	for range recoveryTimeout / timeout {
		next := time.After(timeout)
		if err = within(timeout, func(ctx context.Context) error { _, err := m.cli.Put(ctx, key, "v"); return err }); err == nil {
			break
		}
		<-next
	}
	return err
}

func (s *spread) awaitLeader() (leader *member) {
	s.eventually("a member leads", func(context.Context) error {
		if leader = s.sequencer(); leader == nil {
			return errors.New("none does")
		}
		return nil
	})
	return leader
}

// keepLeaderUnderStress checks that no election follows from stalls that are shorter than the
// election timeout, from a stall of all members at once, from a slow CPU or from long links.
func keepLeaderUnderStress(s *spread) {
	s.awaitService(s.members)
	leader := s.awaitLeader()
	stall := func(d time.Duration, members ...*member) {
		for range 5 {
			time.Sleep(time.Second + time.Duration(s.rng.Int64N(int64(time.Second))))
			for _, m := range members {
				m.Pause()
			}
			time.Sleep(d)
			for _, m := range members {
				m.Resume()
			}
		}
	}
	s.withoutElection(leader, "short stalls of the leader", func() { stall(750*time.Millisecond, leader) })
	s.withoutElection(leader, "stalls of all members", func() { stall(3*time.Second/2, s.members...) })
	s.withoutElection(leader, "a slow CPU", func() {
		leader.SlowDown(time.Millisecond)
		defer leader.SlowDown(0)
		for range 5 {
			s.awaitService(s.members)
		}
	})
	s.withoutElection(leader, "long links", func() {
		far := whole.Link{Delay: 80 * time.Millisecond}
		for _, m := range s.members {
			s.setLinks(m, s.others(m), far, far)
		}
		s.awaitService(s.members)
		stall(500*time.Millisecond, leader)
	})
}

func (s *spread) withoutElection(leader *member, what string, stress func()) {
	term := func() (term uint64) {
		s.must(fmt.Sprint("the status of ", leader.Name), func(ctx context.Context) error {
			status, err := leader.cli.Status(ctx, leader.ClientURL())
			if err == nil {
				term = status.RaftTerm
			}
			return err
		})
		return term
	}
	before := term()
	stress()
	s.awaitService(s.members)
	if after := term(); after != before {
		s.Fail("%s raised the term from %d to %d", what, before, after)
	}
}
