package lessor

import (
	"bytes"
	"context"
	"slices"
	"sort"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// maxLeasePage is the maximum number of leases in one page of a list.
const maxLeasePage = 4096

// Do executes one lease call. The caller may retry it after any result.
func (s *Lessor) Do(ctx context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	switch step := call.GetStep().(type) {
	case *kvdpb.LeaseCall_List:
		return s.list(ctx, step.List.GetAfter())
	case *kvdpb.LeaseCall_Grant:
		return s.runGrant(ctx, step.Grant, call)
	case *kvdpb.LeaseCall_KeepAlive:
		answer, err := s.runConfirmed(ctx, step.KeepAlive, func() (*kvdpb.LeaseAnswer, error) { return s.keepAlive(ctx, step.KeepAlive) })
		if err == nil {
			err = s.alive(ctx, step.KeepAlive)
		}
		return answer, err
	case *kvdpb.LeaseCall_Renew:
		return s.renewAll(ctx, step.Renew.GetIds())
	case *kvdpb.LeaseCall_Describe:
		return s.runConfirmed(ctx, step.Describe, func() (*kvdpb.LeaseAnswer, error) { return s.describe(ctx, step.Describe) })
	case *kvdpb.LeaseCall_Inspect:
		return s.runConfirmed(ctx, step.Inspect, func() (*kvdpb.LeaseAnswer, error) { return s.inspect(step.Inspect) })
	case *kvdpb.LeaseCall_Register:
		return s.runConfirmed(ctx, step.Register.GetId(), func() (*kvdpb.LeaseAnswer, error) { return s.register(ctx, step.Register) })
	case *kvdpb.LeaseCall_Revoke:
		var deleted int64
		answer, err := s.runNonIdempotent(ctx, step.Revoke, func() (_ *kvdpb.LeaseAnswer, err error) {
			deleted, err = s.revoke(ctx, step.Revoke, call)
			return nil, err
		})
		if err == nil && deleted != 0 {
			// As in etcd, the response has the revision of the deletion.
			answer.Revision = deleted
		}
		return answer, err
	case *kvdpb.LeaseCall_Take:
		return s.runConfirmed(ctx, step.Take.GetId(), func() (*kvdpb.LeaseAnswer, error) { return nil, s.take(ctx, step.Take) })
	case *kvdpb.LeaseCall_Drop:
		return s.runConfirmed(ctx, step.Drop, func() (*kvdpb.LeaseAnswer, error) { return s.drop(ctx, step.Drop, call) })
	}
	return nil, status.Error(codes.InvalidArgument, "kvd: step about leases that this version does not know")
}

// Ready waits until the lessor has loaded the shard's lease records.
func (s *Lessor) Ready(ctx context.Context) error {
	select {
	case <-s.loaded:
		return nil
	case <-s.loadFailed:
		return s.env.ReadError(s.loadErr)
	case <-s.env.Ctx.Done():
		return s.env.NotOwner()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// runConfirmed calls step, which performs one operation on the lease with the given ID. Before it
// returns the result, it confirms that this replica still owns the shard that holds the lease's
// record.
func (s *Lessor) runConfirmed(ctx context.Context, id int64, step func() (*kvdpb.LeaseAnswer, error)) (*kvdpb.LeaseAnswer, error) {
	if err := s.serves(ctx, id); err != nil {
		return nil, err
	}
	answer, failure := step()
	return s.confirmResult(ctx, id, answer, failure)
}

func recordSpans(id int64) []keyspace.Span { return []keyspace.Span{keyspace.Key(keyspace.Lease(id))} }

// serves returns an error unless this shard serves the record of lease id. It then waits until the
// lease records are loaded.
func (s *Lessor) serves(ctx context.Context, id int64) error {
	if id == 0 {
		return rpctypes.ErrGRPCLeaseNotFound
	}
	if err := s.env.Serveable(recordSpans(id)); err != nil {
		return err
	}
	return s.Ready(ctx)
}

// confirmResult confirms that this replica still owns the shard, and then returns the given
// response and error of a lease operation.
func (s *Lessor) confirmResult(ctx context.Context, id int64, answer *kvdpb.LeaseAnswer, failure error) (*kvdpb.LeaseAnswer, error) {
	if failure != nil && status.Code(failure) == codes.Unknown {
		return nil, failure
	}
	// Confirm the ownership even if the operation failed. A deposed owner could wrongly report
	// "lease not found".
	if answer == nil {
		answer = &kvdpb.LeaseAnswer{}
	}
	if err := s.Confirm(ctx, recordSpans(id), answer); err != nil {
		return nil, err
	}
	return answer, failure
}

// runNonIdempotent is like runConfirmed, for an operation that is not idempotent. If the operation
// succeeded but the shard's ownership cannot be confirmed, it returns an error that means "outcome
// unknown".
func (s *Lessor) runNonIdempotent(ctx context.Context, id int64, step func() (*kvdpb.LeaseAnswer, error)) (*kvdpb.LeaseAnswer, error) {
	done := false
	answer, err := s.runConfirmed(ctx, id, func() (*kvdpb.LeaseAnswer, error) {
		answer, failure := step()
		done = failure == nil
		return answer, failure
	})
	if err != nil && done {
		err = s.env.Ambiguous(err)
	}
	return answer, err
}

// Confirm checks with the sequencer that this replica was still the shard's only owner when the
// given response was built. It also checks that the shard still serves the given spans. It sets the
// response's revision to the cluster's current revision.
func (s *Lessor) Confirm(ctx context.Context, spans []keyspace.Span, answer *kvdpb.LeaseAnswer) error {
	g, err := s.env.Confirmed(ctx)
	if err != nil {
		return err
	}
	answer.Revision, answer.Fenced = g.First, g.Reading.AuthVersion&ownership.AuthFenced != 0
	return s.env.Serveable(spans)
}

// submitAndWait submits a change and waits for it.
func (s *Lessor) submitAndWait(ctx context.Context, d *leaseChange) error {
	done := make(chan error, 1)
	d.done = func(err error) { done <- err }
	s.submit(d)
	return s.await(ctx, done)
}

// await waits for the result of a submitted change. The result arrives at the latest when this
// replica stops owning the shard.
func (s *Lessor) await(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return s.env.Ambiguous(ctx.Err())
	}
}

func (s *Lessor) keepAlive(ctx context.Context, id int64) (*kvdpb.LeaseAnswer, error) {
	s.mu.Lock()
	l := s.mu.leases[id]
	var answer *kvdpb.LeaseAnswer
	over := false
	if l != nil {
		over = s.overLocked(l)
		if s.renewLocked(l) {
			answer = s.infoLocked(l)
		}
	}
	s.mu.Unlock()
	switch {
	case l == nil:
		return nil, rpctypes.ErrGRPCLeaseNotFound
	case over:
		// The lease has expired, so it is not renewed. As in etcd, wait until its keys are deleted
		// before returning "lease not found".
		return nil, s.awaitGone(ctx, l)
	case answer != nil:
		return answer, nil
	}
	err := s.submitAndWait(ctx, &leaseChange{
		id: id,
		change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			if !s.isLiveLocked(l, record) {
				return nil, rpctypes.ErrGRPCLeaseNotFound
			}
			if !l.ending {
				// Renew the lease now, so that a checkpoint later in this batch records the
				// remaining time after the renewal.
				s.extendLocked(l)
			}
			if record.RemainingMs == 0 {
				return record, nil
			}
			next := cloneRecord(record)
			next.RemainingMs = 0
			return next, nil
		},
		applied: func(l *lease) {
			if l != nil && !l.ending {
				s.extendLocked(l)
				answer = s.infoLocked(l)
			}
		},
	})
	if err != nil {
		// Do not read the variable answer here. If the wait was canceled, the change's callback may
		// still be writing it.
		return nil, err
	}
	if answer == nil {
		// The lease expired before the renewal was applied.
		return nil, s.awaitGone(ctx, l)
	}
	return answer, nil
}

// overLocked reports whether a lease has expired or is being revoked.
func (s *Lessor) overLocked(l *lease) bool { return l.ending || l.marked() || !s.now().Before(l.end) }

// renewLocked renews a lease in memory. It returns false if the lease is over, or if the renewal
// has to be logged.
func (s *Lessor) renewLocked(l *lease) bool {
	if s.overLocked(l) || l.checkpointing || l.record.RemainingMs != 0 {
		return false
	}
	s.extendLocked(l)
	return true
}

// renewAll serves a batch of keep-alives. It omits each lease that needs a wait, so that no lease
// delays the others.
func (s *Lessor) renewAll(ctx context.Context, ids []int64) (*kvdpb.LeaseAnswer, error) {
	var spans []keyspace.Span
	for _, id := range ids {
		spans = append(spans, recordSpans(id)...)
	}
	if err := s.env.Serveable(spans); err != nil {
		return nil, err
	}
	if err := s.Ready(ctx); err != nil {
		return nil, err
	}
	var renewed []*lease
	s.mu.Lock()
	for _, id := range ids {
		if l := s.mu.leases[id]; l != nil && s.renewLocked(l) {
			renewed = append(renewed, l)
		}
	}
	s.mu.Unlock()
	answer := &kvdpb.LeaseAnswer{}
	if err := s.Confirm(ctx, spans, answer); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.now()
	for _, l := range renewed {
		if s.mu.leases[l.record.Id] == l && !l.marked() { // see alive
			answer.Leases = append(answer.Leases, l.brief(now))
		}
	}
	return answer, nil
}

// brief describes a lease without its spans.
func (l *lease) brief(now time.Time) *kvdpb.LeaseInfo {
	return &kvdpb.LeaseInfo{Record: &kvdpb.LeaseRecord{Id: l.record.Id, Ttl: l.record.Ttl}, RemainingMs: l.end.Sub(now).Milliseconds()}
}

// alive returns "lease not found" if the lease is gone or is being revoked. A keep-alive calls it
// after choosing the revision for its response. Without this check, the client could see a
// successful renewal at a revision at which the lease's keys were already deleted.
func (s *Lessor) alive(ctx context.Context, id int64) error {
	s.mu.Lock()
	l := s.mu.leases[id]
	marked := l == nil || l.marked()
	s.mu.Unlock()
	switch {
	case l == nil:
		return rpctypes.ErrGRPCLeaseNotFound
	case marked:
		return s.awaitGone(ctx, l)
	}
	return nil
}

// awaitGone waits until the lease's record is dropped, and then returns ErrGRPCLeaseNotFound.
func (s *Lessor) awaitGone(ctx context.Context, l *lease) error {
	select {
	case <-l.gone:
		return rpctypes.ErrGRPCLeaseNotFound
	case <-s.env.Ctx.Done():
		return s.env.Ambiguous(s.env.NotOwner())
	case <-ctx.Done():
		return s.env.Ambiguous(ctx.Err())
	}
}

func (s *Lessor) infoLocked(l *lease) *kvdpb.LeaseAnswer {
	return &kvdpb.LeaseAnswer{Leases: []*kvdpb.LeaseInfo{{Record: l.record, RemainingMs: l.end.Sub(s.now()).Milliseconds()}}}
}

func (s *Lessor) describe(ctx context.Context, id int64) (*kvdpb.LeaseAnswer, error) {
	s.mu.Lock()
	l := s.mu.leases[id]
	var answer *kvdpb.LeaseAnswer
	if l != nil && !l.marked() {
		answer = s.infoLocked(l)
	}
	s.mu.Unlock()
	switch {
	case l == nil:
		return nil, rpctypes.ErrGRPCLeaseNotFound
	case answer == nil:
		return nil, s.awaitGone(ctx, l)
	}
	return answer, nil
}

func (s *Lessor) inspect(id int64) (*kvdpb.LeaseAnswer, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.mu.leases[id]
	if l == nil {
		return nil, rpctypes.ErrGRPCLeaseNotFound
	}
	return s.infoLocked(l), nil
}

// list returns a page of the leases whose records the shard holds.
func (s *Lessor) list(ctx context.Context, after []byte) (*kvdpb.LeaseAnswer, error) {
	span := s.env.Served().Intersect(keyspace.Leases())
	if span.Empty() {
		return nil, s.env.Serveable([]keyspace.Span{keyspace.Leases()})
	}
	if err := s.Ready(ctx); err != nil {
		return nil, err
	}
	if err := s.awaitLeadingMarks(ctx); err != nil {
		return nil, err
	}
	answer := &kvdpb.LeaseAnswer{End: span.End}
	answer.Leases, answer.More = s.page(span, after)
	return answer, s.Confirm(ctx, []keyspace.Span{span}, answer)
}

// page returns the first leases whose keys are in span and sort after the given key. It visits all
// leases for each page, so it copies and sorts only their IDs.
func (s *Lessor) page(span keyspace.Span, after []byte) (page []*kvdpb.LeaseInfo, more bool) {
	now := s.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	ids := make([]uint64, 0, len(s.mu.leases))
	for id := range s.mu.leases {
		ids = append(ids, uint64(id))
	}
	slices.Sort(ids) // unsigned IDs sort like their keys
	first := sort.Search(len(ids), func(i int) bool { return bytes.Compare(keyspace.Lease(int64(ids[i])), after) > 0 })
	for _, id := range ids[first:] {
		l := s.mu.leases[int64(id)]
		if l.record.Revoking || !span.Contains(keyspace.Lease(int64(id))) {
			continue
		}
		if len(page) == maxLeasePage {
			return page, true
		}
		page = append(page, l.brief(now))
	}
	return page, false
}

// State is a copy of a lease's in-memory state: its record and its remaining time.
type State struct {
	Record *kvdpb.LeaseRecord
	Left   time.Duration
	// Due means that an expiry or checkpoint is due. Checkpointing means that the remaining time is
	// being written to the record. Ending means that the lease can no longer be renewed.
	Due, Checkpointing, Ending bool
}

// Leases returns all leases, in no particular order.
func (s *Lessor) Leases() []State {
	now, standby := s.now(), s.env.Standby()
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]State, 0, len(s.mu.leases))
	for _, l := range s.mu.leases {
		due := s.mu.standby != standby || l.heapIndex >= 0 && !l.dueAt.After(now)
		all = append(all, State{Record: l.record, Left: l.end.Sub(now), Due: due, Checkpointing: l.checkpointing, Ending: l.ending})
	}
	return all
}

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
	if err == nil && g.Reading.AuthVersion != c.Auth {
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
