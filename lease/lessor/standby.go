package lessor

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// On a standby, the source cluster expires leases and deletes their keys. Their countdown is
// suspended here and restarts at the cutover, so no lease expires earlier than on the source.

// holdInterval is how often a standby renews all leases, so that their reported TTL stays
// plausible.
const holdInterval = time.Second

// hold reports whether the cluster is a standby. If it is or just was one, hold renews all leases.
func (s *Lessor) hold(now time.Time) bool {
	standby := s.env.Standby()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.standby && (!standby || now.Sub(s.mu.heldAt) >= holdInterval) || standby && !s.mu.standby {
		for _, l := range s.mu.leases {
			if !l.record.Revoking {
				l.ending = false
				l.end = now.Add(ttlOf(l.record))
				s.scheduleLocked(l, checkpointAfter(ttlOf(l.record)))
			}
		}
		s.mu.heldAt = now
	}
	s.mu.standby = standby
	return standby
}

// take copies a lease from the source. Like Replica.History it belongs to a standby session, so it
// holds a latch until it is applied, which makes the end of the session wait for it.
func (s *Lessor) take(ctx context.Context, c *kvdpb.LeaseTake) error {
	release, err := s.env.Exclude(ctx, keyspace.Key(keyspace.Lease(c.Id)))
	if err != nil {
		return err
	}
	g, err := s.env.Confirmed(ctx)
	if err == nil && g.Stamp.AuthVersion != c.Auth {
		err = ownership.ErrOldAuth
	}
	if err != nil {
		release()
		return err
	}
	done := make(chan error, 1)
	s.submit(&leaseChange{
		id: c.Id,
		// Release the latch here, because take may return early when ctx is canceled.
		done: func(err error) {
			release()
			done <- err
		},
		change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
			switch {
			case c.Ttl <= 0:
				return nil, nil
			case record != nil && record.Ttl == c.Ttl && !record.Revoking:
				return record, nil
			}
			// Copied keys are not registered, so they may be in any span.
			users := keyspace.Users()
			return &kvdpb.LeaseRecord{Id: c.Id, Ttl: c.Ttl, Spans: []*kvdpb.LeaseSpan{{Start: users.Start, End: users.End}}}, nil
		},
	})
	return s.await(ctx, done)
}
