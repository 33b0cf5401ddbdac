package lessor

import (
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxInFlight limits the batches in flight. The first unpacedBatches of them are sent at once.
	maxInFlight    = 8
	unpacedBatches = 2
	// minBatchInterval keeps batches large where commits are fast.
	minBatchInterval = time.Millisecond
)

// pace spreads the batches in flight evenly over the duration of a commit. Otherwise a burst would
// use up maxInFlight, and later changes would wait for a whole commit.
type pace struct {
	// sent is when the last batch was sent, and commit how long the last finished one took.
	sent   time.Time
	commit time.Duration
	timer  *time.Timer
}

// submit queues a change and reports whether it did. Its done function is always called.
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

// next decides and proposes one batch of queued changes. It returns false if none can be sent now.
func (s *Lessor) next() bool {
	batch := s.takeBatch()
	if len(batch) == 0 {
		return false
	}
	changed, errs := s.decide(batch)
	if s.shard == nil || len(changed) == 0 {
		s.finish(batch, changed, errs, s.env.Records.Change(changed))
		return true
	}
	sent := time.Now()
	wait, leads := s.shard.Start(changed, slices.ContainsFunc(batch, func(d *leaseChange) bool { return d.onLead != nil }))
	for _, d := range batch {
		if leads && d.onLead != nil {
			d.onLead()
		}
	}
	s.mu.Lock()
	s.mu.pace.sent = sent
	s.mu.Unlock()
	s.background.Go(func() {
		err := wait()
		s.mu.Lock()
		s.mu.pace.commit = time.Since(sent)
		s.mu.Unlock()
		s.finish(batch, changed, errs, err)
		s.kick()
	})
	return true
}

// takeBatch removes the next batch from the queue. Changes of a lease that has a batch in flight
// stay queued, in their order (rule 1).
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

// maySendLocked reports whether another batch may be sent now. If not, the lessor is woken later.
func (s *Lessor) maySendLocked() bool {
	if s.mu.inFlight < unpacedBatches || s.mu.inFlight >= maxInFlight {
		return s.mu.inFlight < unpacedBatches
	}
	p := &s.mu.pace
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

// finish completes a batch. err is the result of its command, and errs are those of decide.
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

// abandon fails the queued changes when the tenure ends.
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
