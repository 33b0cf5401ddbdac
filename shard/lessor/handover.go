package lessor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Drain prepares for a transfer of the shard's ownership. It checkpoints the leases' remaining time
// as [Lessor.Note] does, so that the next owner continues their countdown, and then rejects further
// changes.
func (s *Lessor) Drain(ctx context.Context, slack time.Duration) (maxExcess time.Duration, err error) {
	if maxExcess, err = s.Note(ctx, slack); err != nil {
		return maxExcess, err
	}
	select {
	case <-s.loaded:
	default:
		return maxExcess, nil
	}
	s.mu.Lock()
	s.mu.stopped = true
	s.mu.Unlock()
	return maxExcess, s.awaitIdle(ctx)
}

// Note checkpoints the leases: it writes each lease's remaining time to its record. Between
// checkpoints, a record overstates the remaining time. Note skips a lease whose record overstates
// it by less than slack. maxExcess is the largest overstatement among the skipped leases.
func (s *Lessor) Note(ctx context.Context, slack time.Duration) (maxExcess time.Duration, err error) {
	select {
	case <-s.loaded:
	default:
		return 0, nil
	}
	if s.hold(s.now()) {
		// A standby does not count leases down, so there is nothing to checkpoint. The records
		// already have the full TTL.
		return 0, nil
	}
	var all []*lease
	s.mu.Lock()
	for _, l := range s.mu.leases {
		if l.ending {
			continue
		}
		if over := remaining(l.record) - l.end.Sub(s.now()); slack == 0 || over >= slack {
			all = append(all, l)
		} else {
			maxExcess = max(maxExcess, over)
		}
	}
	s.mu.Unlock()
	for some := range slices.Chunk(all, MaxChanges) {
		// Set the checkpointing flag only for this chunk of leases, not for all of them up front.
		// An error skips the later chunks. Their flags would then stay set for as long as this
		// replica owns the shard.
		s.mu.Lock()
		for _, l := range some {
			l.checkpointing = true
		}
		s.mu.Unlock()
		s.checkpoint(some)
		if err := s.awaitIdle(ctx); err != nil {
			return maxExcess, fmt.Errorf("checkpoint leases: %w", err)
		}
	}
	return maxExcess, nil
}

// awaitIdle waits until no change is queued or in flight.
func (s *Lessor) awaitIdle(ctx context.Context) error {
	s.mu.Lock()
	if len(s.mu.queue) == 0 && s.mu.inFlight == 0 {
		s.mu.Unlock()
		return nil
	}
	if s.mu.idle == nil {
		s.mu.idle = make(chan struct{})
	}
	idle := s.mu.idle
	s.mu.Unlock()
	s.kick()
	select {
	case <-idle:
		return nil
	case <-s.env.Ctx.Done():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// cloneRecord copies a record that is to be changed.
func cloneRecord(l *kvdpb.LeaseRecord) *kvdpb.LeaseRecord {
	return proto.Clone(l).(*kvdpb.LeaseRecord)
}
