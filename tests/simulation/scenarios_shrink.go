package simulation

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// powerOffWhileShrinking removes one of two members, and cuts the power of the remaining member
// during the removal. After its restart, the remaining member must serve again. In particular, no
// Raft group may need a voter for quorum that has already left.
func powerOffWhileShrinking(s *spread) {
	stays, leaves := s.members[0], s.members[1]
	var removal sync.WaitGroup
	removal.Go(func() { s.remove(stays, leaves) })
	stays.Await(whole.Sync, 1+s.rng.IntN(96), failoverTimeout)
	s.Note("FAULT slow-disk-power-loss: %s", stays.Name)
	stays.SyncDelay = time.Second
	time.Sleep(between(s.rng, time.Millisecond, 50*time.Millisecond))
	stays.PowerOff()
	stays.SyncDelay = 0
	stays.Start()
	removal.Wait()
	s.awaitService(s.members)
}

// growAfterShrinking removes one of two members while quorum reads are in flight. It then adds a
// learner and stalls the leader's first Raft messages to it. The learner must still become ready.
func growAfterShrinking(s *spread) {
	stays, leaves := s.members[0], s.members[1]
	reading, stop := context.WithCancel(context.Background())
	for range 4 {
		go func() {
			for ; reading.Err() == nil; time.Sleep(time.Millisecond) {
				_, _ = stays.cli.Get(reading, s.keys[0]) // the result is irrelevant; this only keeps a read in flight
			}
		}()
	}
	s.remove(stays, leaves)
	stop()
	s.join(stays)
	stays.Await(whole.Send, 1+s.rng.IntN(16), failoverTimeout)
	s.Note("FAULT stall-raft: %s", stays.Name)
	stallRaft(s.round, stays, nil)
	time.Sleep(failoverTimeout / 2)
	s.heal()
	s.awaitReady("after a learner was added")
}
