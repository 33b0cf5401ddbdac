package router

import (
	"context"
	"math"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/room"
)

// A gateway paces a tenant's requests by what it reads and returns. It cannot see the keys that
// another member reads only to filter or compare them, so the owner paces that work, in the same
// way: a request is tried at once, and waits for the tenant's turn if it turns out to be large.

// beginScan prepares the pacing of a forwarded request.
func (s *served) beginScan(replica Replica) {
	bucket := s.l.cfg.Bulk
	if bucket == nil || !bulk.ReadsRanges(s.req.Range) && !bulk.ReadsRanges(s.req.Txn) {
		return
	}
	if s.ctx.room == nil {
		s.limit.Bytes, s.ctx.room = math.MaxInt64, &s.limit
	}
	s.scan = &forwardedScan{replica: replica, release: func() {}}
	admitted := bucket.BeginScan()
	if admitted {
		s.scan.release = bucket.EndScan
	}
	if !admitted || bucket.Paced() {
		s.limit.MaxSkipped = bulk.LargeRead
	}
}

// forwardedScan is the state of a forwarded request that reads ranges.
type forwardedScan struct {
	replica Replica
	// release gives up the request's place among the tenant's scans, or its turn.
	release func()
}

// endScan charges an attempt, and reports whether the request will run again in the tenant's turn.
func (s *served) endScan(err error) (again bool) {
	bucket, scan := s.l.cfg.Bulk, s.scan
	if scan == nil {
		return false
	}
	if skipped := s.limit.Reset(); skipped >= bulk.LargeRead {
		bucket.Charge(skipped)
	}
	scan.release()
	if !room.Limited(err) {
		return false
	}
	s.limit.MaxSkipped = 0
	s.l.tasks.run(func(closed context.Context) {
		ctx, cancel := context.WithCancel(closed)
		defer cancel()
		defer context.AfterFunc(&s.ctx, cancel)()
		var err error
		if scan.release, err = bucket.Turn(ctx); err != nil {
			s.scan = nil
			s.done(nil, rpctypes.ErrGRPCRequestTooManyRequests)
			return
		}
		scan.replica.Do(&s.req)
	})
	return true
}
