package simulation

import (
	"context"
	"errors"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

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
	learner, down := s.members[s.initialMembers], pick(s.rng, s.others(via)[:s.initialMembers-1])
	learner.cli = s.connect(learner.ClientURL(), "")
	s.Note("FAULT power-loss: %s", down.Name)
	down.PowerOff()
	time.Sleep(failoverTimeout / 2)
	// Slow down the disks, to lengthen the time between the start of the promotion and the Raft
	// membership change.
	for _, m := range s.members {
		m.SyncDelay = between(s.rng, time.Millisecond, 100*time.Millisecond)
	}
	// The promotion returns only when it is complete. It has started once the learner accepts a
	// request that learners reject.
	s.operating.Go(func() { s.promote(via, learner) })
	s.must("the promotion starts", func(ctx context.Context) error {
		for cluster := pb.NewClusterClient(learner.cli.ActiveConnection()); ; time.Sleep(time.Millisecond) {
			if _, err := cluster.MemberList(ctx, &pb.MemberListRequest{}); !errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner) {
				return err
			}
		}
	})
	s.checkNeededForQuorum(learner, s.others(down))
	s.operating.Wait()
	s.checkNeededForQuorum(learner, s.others(down))
	s.heal()
	s.eventually("the cluster is healthy", s.healthy)
}

// checkNeededForQuorum checks that none of the asked members reports a member as safe to stop.
func (s *spread) checkNeededForQuorum(needed *member, asked []*member) {
	var questions sync.WaitGroup
	for _, m := range asked {
		questions.Go(func() {
			s.must("safe-to-stop", func(ctx context.Context) error {
				answer, err := m.admin().SafeToStop(ctx, &kvdpb.SafeToStopRequest{Members: []string{needed.Name}, ForGood: true})
				if answer.GetSafe() {
					s.Fail("%s reports that %s is safe to stop, although the cluster needs it for quorum", m.Name, needed.Name)
				}
				return err
			})
		})
	}
	questions.Wait()
}
