package lessor

import (
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxInFlight limits how many batches of lease changes may be proposed to Raft and not yet
	// applied. The first unpacedBatches of them are proposed without delay.
	maxInFlight    = 8
	unpacedBatches = 2
	// minBatchInterval is the minimum time between two Raft proposals of lease changes, once
	// unpacedBatches proposals are in flight. It keeps the batches large when commits are fast.
	minBatchInterval = time.Millisecond
)

// pacing holds the state for spacing out Raft proposals of lease changes evenly over the time that
// one commit takes. Without it, a burst of changes would reach the limit of maxInFlight proposals
// at once. Later changes would then have to wait until the first proposal commits.
type pacing struct {
	// sent is when the last batch was proposed. commit is how long the most recently finished batch
	// took to commit.
	sent   time.Time
	commit time.Duration
	timer  *time.Timer
}

// submit queues a change of a lease record, and reports whether it was accepted. The change's done
// callback is always called, even if the change is rejected.
func (s *Lessor) submit(d *leaseChange) bool {
	s.mu.Lock()
	var err error
	switch {
	case s.mu.stopped:
		err = s.env.NotOwner()
	case len(s.mu.queue) >= maxQueuedChanges:
		err = rpctypes.ErrGRPCRequestTooManyRequests
	default:
		s.mu.queue = append(s.mu.queue, d)
	}
	s.mu.Unlock()
	if err != nil {
		d.end(err)
		return false
	}
	s.kick()
	return true
}

func (d *leaseChange) end(err error) {
	if d.done != nil {
		d.done(err)
	}
}

// next evaluates one batch of queued lease changes and proposes it to Raft. It returns false if no
// batch can be proposed now.
func (s *Lessor) next() bool {
	batch := s.takeBatch()
	if len(batch) == 0 {
		return false
	}
	changed, errs := s.decide(batch)
	if len(changed) == 0 {
		s.finish(batch, changed, errs, nil)
		return true
	}
	sent := time.Now()
	wait, leads := s.env.Records.Start(changed, slices.ContainsFunc(batch, func(d *leaseChange) bool { return d.onLead != nil }))
	for _, d := range batch {
		if leads && d.onLead != nil {
			d.onLead()
		}
	}
	s.mu.Lock()
	s.mu.pacing.sent = sent
	s.mu.Unlock()
	s.background.Go(func() {
		err := wait()
		s.mu.Lock()
		s.mu.pacing.commit = time.Since(sent)
		s.mu.Unlock()
		s.finish(batch, changed, errs, err)
		s.kick()
	})
	return true
}

// takeBatch removes the next batch of changes from the queue. A lease must never have two Raft
// commands in flight. So if a lease has a command in flight, its further changes stay queued, in
// order.
func (s *Lessor) takeBatch() (batch []*leaseChange) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.queue) == 0 && s.mu.inFlight == 0 && s.mu.idle != nil {
		close(s.mu.idle)
		s.mu.idle = nil
	}
	if len(s.mu.queue) == 0 || !s.maySendLocked() {
		return nil
	}
	s.mu.queue = slices.DeleteFunc(s.mu.queue, func(d *leaseChange) bool {
		if len(batch) == MaxChanges || s.mu.busy[d.id] {
			return false
		}
		batch = append(batch, d)
		return true
	})
	for _, d := range batch {
		s.mu.busy[d.id] = true
	}
	if len(batch) > 0 {
		s.mu.inFlight++
	}
	return batch
}

// maySendLocked reports whether another batch of lease changes may be proposed now. If not, a timer
// or the completion of a batch wakes the lessor later.
func (s *Lessor) maySendLocked() bool {
	if s.mu.inFlight < unpacedBatches || s.mu.inFlight >= maxInFlight {
		return s.mu.inFlight < unpacedBatches
	}
	p := &s.mu.pacing
	left := max(p.commit/maxInFlight, minBatchInterval) - time.Since(p.sent)
	switch {
	case left <= 0:
		return true
	case p.timer == nil:
		p.timer = time.AfterFunc(left, s.kick)
	default:
		p.timer.Reset(left)
	}
	return false
}

// decide evaluates a batch in order, so each change sees the result of the earlier ones. No other
// batch in flight changes these leases.
func (s *Lessor) decide(batch []*leaseChange) (changed map[int64]*kvdpb.LeaseRecord, errs []error) {
	changed = make(map[int64]*kvdpb.LeaseRecord)
	errs = make([]error, len(batch))
	for i, d := range batch {
		record, ok := changed[d.id]
		if !ok {
			s.mu.Lock()
			if l := s.mu.leases[d.id]; l != nil {
				record = l.record
			}
			s.mu.Unlock()
		}
		next, err := d.change(record)
		switch {
		case err != nil:
			errs[i] = err
		case next != record:
			changed[d.id] = next
		}
	}
	return changed, errs
}

// finish completes a batch of lease changes: it installs the new records in memory if the Raft
// command succeeded, and calls the changes' callbacks. err is the result of the command, and errs
// holds the per-change errors from [Lessor.decide].
func (s *Lessor) finish(batch []*leaseChange, changed map[int64]*kvdpb.LeaseRecord, errs []error, err error) {
	s.mu.Lock()
	if err == nil {
		for id, record := range changed {
			s.installLocked(id, record)
		}
		for i, d := range batch {
			if errs[i] == nil && d.applied != nil {
				d.applied(s.mu.leases[d.id])
			}
		}
	}
	s.mu.Unlock()
	for i, d := range batch {
		if err != nil {
			errs[i] = err
		}
		d.end(errs[i])
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range batch {
		delete(s.mu.busy, d.id)
	}
	s.mu.inFlight--
}

// abandon fails all queued changes, and rejects new ones, when this replica stops owning the shard.
func (s *Lessor) abandon() {
	s.mu.Lock()
	s.mu.stopped = true
	queue := s.mu.queue
	s.mu.queue = nil
	if s.mu.idle != nil {
		close(s.mu.idle)
		s.mu.idle = nil
	}
	s.mu.Unlock()
	for _, d := range queue {
		d.end(s.env.NotOwner())
	}
}
