package lessor

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// While the cluster is a standby its leases are the source's, which ends them and deletes their
// keys. Here their time stands still, and begins anew when the cluster is opened: so none ends
// earlier than it would have at the source.

// holdPace is how often the leases of a standby begin anew, so that they look as they are.
const holdPace = time.Second

// hold tells whether the cluster is a standby. If it is, or was one at the last look, all leases
// begin anew.
func (s *Lessor) hold(now time.Time) bool {
	standby := s.env.Standby()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.standby && (!standby || now.Sub(s.mu.heldAt) >= holdPace) || standby && !s.mu.standby {
		for _, l := range s.mu.leases {
			if !l.record.Revoking {
				l.ending = false
				l.end = now.Add(ttlOf(l.record))
				s.planLocked(l, checkpointAfter(ttlOf(l.record)))
			}
		}
		s.mu.heldAt = now
	}
	s.mu.standby = standby
	return standby
}

// take makes a lease what it is at the source. Like the history of its keys (Replica.History) it
// belongs to a session, whose end waits for it: it holds a latch of the shard until it applied.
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
		// Whoever asked may have gone by then.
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
			// Its keys come without registering, and may lie anywhere.
			users := keyspace.Users()
			return &kvdpb.LeaseRecord{Id: c.Id, Ttl: c.Ttl, Spans: []*kvdpb.LeaseSpan{{Start: users.Start, End: users.End}}}, nil
		},
	})
	return s.await(ctx, done)
}
