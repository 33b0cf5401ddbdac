package lessor

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// A standby cluster does not expire leases: the migration's source cluster expires them and deletes
// their keys. The leases' countdown is suspended on the standby and restarts at the cutover, so no
// lease expires earlier than on the source.

// holdInterval is how often a standby renews all leases, so that their reported TTL stays
// plausible.
const holdInterval = time.Second

// hold reports whether the cluster is a standby, in which case leases must not expire. It resets
// all leases to their full TTL when the cluster becomes a standby, every holdInterval while it is
// one, and when it stops being one.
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

// take copies a lease from a migration's source cluster to this standby. The call is valid only
// during the current migration session, which c.Auth (an auth version) identifies. take latches the
// lease's record until the change is applied, so the session cannot finish ending before then.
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
		// Release the latch in this callback, once the change has finished. The method take itself
		// may return earlier, if ctx is canceled.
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
			case record == nil && !c.Exempt:
				if err := s.admit(); err != nil {
					return nil, err
				}
			}
			// Register the whole user key space in the lease's record. A migration attaches keys to
			// the lease without registering their key ranges, so the keys could be anywhere.
			users := keyspace.Users()
			return &kvdpb.LeaseRecord{Id: c.Id, Ttl: c.Ttl, Spans: []*kvdpb.LeaseSpan{{Start: users.Start, End: users.End}}}, nil
		},
	})
	return s.await(ctx, done)
}
