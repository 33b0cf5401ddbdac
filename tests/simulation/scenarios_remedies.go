package simulation

import (
	"context"
	"os"
	"strings"
	"time"

	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
	"github.com/kvd-io/kvd/tests/internal/whole"
)

// restoreWhileAnotherLags restores one member from an old disk snapshot, and starts it together
// with an intact member that was down and so also lacks the newer writes. These two members connect
// to each other first. Only the restored member may exit.
func restoreWhileAnotherLags(s *spread) {
	v, current, lagging, restored := newVolumes(s), s.members[0], s.members[1], s.members[2]
	v.write()
	lagging.Kill()
	image, newest := v.writeAndSnapshot(), v.writeAndSnapshot()
	v.restore(image, restored)
	slow := whole.Link{Delay: 20 * time.Millisecond}
	s.setLinks(current, s.others(current), slow, slow)
	lagging.Start()
	v.expectRejected([]*member{restored})
	v.expectValue(newest.value, []*member{current, lagging})
}

// forceFromLaggingImage runs --force-new-cluster on a member's disk snapshot that has only part of
// a cross-shard transaction, because one of the member's replicas was lagging. The member must
// revert that part before it serves.
func forceFromLaggingImage(s *spread) {
	v, survivor := newVolumes(s), s.members[2]
	complete := v.writeAndSnapshot()
	s.Network.Set(s.members[1].Machine, survivor.Machine, whole.Link{Delay: 400 * time.Millisecond})
	v.write()
	time.Sleep(50 * time.Millisecond)
	partial := v.snapshot("")
	s.setLinks(survivor, s.members, whole.Link{}, whole.Link{})
	var reverted bool
	s.OnWarning = func(e zapcore.Entry, _ []zapcore.Field) {
		reverted = reverted || strings.Contains(e.Message, "reverted keys")
	}
	v.restore(complete, s.members...)
	v.forceNewCluster(survivor, complete.value)
	if reverted {
		s.Fail("keys were reverted although no transaction is partial")
	}

	v.restore(partial, survivor)
	v.expectValue(complete.value, []*member{survivor})
	if !reverted {
		s.Fail("the log does not report the partial transaction")
	}
}

// salvageVolumes tests the recovery procedure in docs/recovery.md for the case that the members'
// disk snapshots were taken at different times, and no member has a replica of every shard.
func salvageVolumes(s *spread) {
	v := newVolumes(s)
	images := v.snapshotsUnderLoad()
	for i, n := range s.rng.Perm(len(s.members)) {
		m := s.members[n]
		v.restore(images[i], m)
		if err := m.Exec(func(root string) error { return os.WriteFile(root+"/data/"+forcenew.RestoredFile, nil, 0o600) }); err != nil {
			s.Fail("marking %s: %v", m.Name, err)
		}
	}
	for _, m := range s.members {
		m.Start()
		time.Sleep(between(s.rng, time.Millisecond, 10*time.Second))
	}
	s.until(completionTimeout, "the recovery", func(context.Context) error {
		return within(completionTimeout, func(ctx context.Context) error {
			req := &kvdpb.RecoverRequest{Partial: kvdpb.PartialChoice_PARTIAL_REWIND}
			return errorOf(admin.Recover(ctx, pick(s.rng, s.members).recovery(), req, func(*kvdpb.RecoverResponse) {}))
		})
	})
	v.expectValue("", s.members)
	value := v.write()
	for _, m := range s.members {
		m.Kill()
	}
	v.expectValue(value, s.members)
}
