package simulation

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// setClocksBack stops a member while the other members' wall clocks are a day ahead. It then
// corrects the clocks and restarts the member, and the whole cluster must serve again.
func setClocksBack(s *spread) {
	s.awaitService(s.members)
	stopped := s.members[1]
	s.Note("FAULT clock-jump of the other members, then stop: %s", stopped.Name)
	for _, m := range s.others(stopped) {
		m.SetWallClock(24 * time.Hour)
	}
	stopped.Stop()
	s.awaitService(s.others(stopped))
	s.heal()
	s.awaitSpread()
	s.awaitService(s.members)
}

// failSnapshotThenSetClocksBack makes the Raft snapshot transfers to a lagging member fail while
// the senders' wall clocks are a day ahead. The member must catch up after the clocks have been
// corrected.
func failSnapshotThenSetClocksBack(s *spread) {
	lagging := s.members[2]
	others := s.others(lagging)
	s.Note("FAULT clock-jump of the other members, and isolate: %s", lagging.Name)
	s.setLinks(lagging, others, whole.Link{Cut: true}, whole.Link{Cut: true})
	for _, m := range others {
		m.SetWallClock(24 * time.Hour)
	}
	s.awaitService(others)
	for i := range 250 {
		// Roles are part of the cluster state, whose snapshots are streamed. A shard is copied as
		// files, and a failure of that copy does not trip Dragonboat's circuit breaker.
		s.until(recoveryTimeout, "the cluster state's log grows", func(ctx context.Context) error {
			_, err := others[0].cli.RoleAdd(ctx, fmt.Sprint("r", i))
			return err
		})
		s.until(recoveryTimeout, "the log grows", func(ctx context.Context) error { return s.putAndGet(ctx, others[0], s.keys[0]) })
		time.Sleep(40 * time.Millisecond)
	}

	s.Note("FAULT only the snapshot streams to %s fail", lagging.Name)
	s.setLinks(lagging, others, whole.Link{Cut: true, Only: whole.OtherConns}, whole.Link{Cut: true, Only: whole.OtherConns})
	for range 10 {
		time.Sleep(500 * time.Millisecond)
		for _, m := range others {
			s.Network.ResetEnds(m.Machine, lagging.Machine, whole.OtherConns)
		}
	}

	s.heal()
	revision := s.awaitService(s.members)
	s.awaitEvent(lagging.cli.Watch(context.Background(), "", clientv3.WithPrefix(), clientv3.WithRev(revision)), revision)
}
