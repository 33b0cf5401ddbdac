package simulation

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// stopDuringPromotion promotes a learner while one of three voters is down. The cluster then needs
// the new voter for quorum, so no member may report it as safe to stop, even before Raft has
// applied the promotion.
func stopDuringPromotion(s *spread) {
	via := s.sequencer()
	s.join(via)
	s.awaitReady("after a learner was added")
	s.eventually("the cluster is healthy", s.healthy)
	learner, down := s.members[s.founders], pick(s.rng, s.others(via)[:s.founders-1])
	learner.cli = s.connect(learner.ClientURL(), "")
	s.Note("FAULT power-loss: %s", down.Name)
	down.PowerOff()
	time.Sleep(failoverTimeout / 2)
	// Slow down the disks, to lengthen the time between the response to the promotion and the Raft
	// membership change.
	for _, m := range s.members {
		m.SyncDelay = between(s.rng, time.Millisecond, 100*time.Millisecond)
	}
	s.promote(via, learner)
	var questions sync.WaitGroup
	for _, m := range s.others(down) {
		questions.Go(func() {
			s.must("safe-to-stop", func(ctx context.Context) error {
				answer, err := m.admin().SafeToStop(ctx, &kvdpb.SafeToStopRequest{Members: []string{learner.Name}, ForGood: true})
				if answer.GetSafe() {
					s.Fail("%s reports that %s is safe to stop, although the cluster needs it for quorum", m.Name, learner.Name)
				}
				return err
			})
		})
	}
	questions.Wait()
	s.heal()
	s.eventually("the cluster is healthy", s.healthy)
}
