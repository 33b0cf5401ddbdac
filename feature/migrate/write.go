package migrate

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sort"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

const (
	// Incoming messages are collected into batches, called rounds. roundBytes is the size at which
	// a round is written even if more messages are waiting; a large revision may exceed it.
	roundBytes = 1 << 20
	// leaseBytes is the approximate stored size of a lease.
	leaseBytes = 64
	// maxConcurrentLeases limits how many leases are written concurrently.
	maxConcurrentLeases = 64

	retryFirst = 5 * time.Millisecond
	retryMax   = 500 * time.Millisecond
)

// Write implements kvdpb.StandbyAdminServer. It writes the source's history to the standby in
// batches (rounds), and receives the messages of the next batch while it writes the current one.
func (s *Standby) Write(stream grpc.BidiStreamingServer[kvdpb.StandbyWrite, kvdpb.StandbyStatus]) error {
	in := s.openIntake(stream)
	defer in.close()
	return in.finish(s.write(in, stream.Send))
}

func (s *Standby) write(in *intake, report func(*kvdpb.StandbyStatus) error) error {
	ctx := in.ctx
	var r *feed
	for {
		m := &kvdpb.StandbyWrite{}
		err := in.next(m)
		if err == nil && r == nil {
			r, err = s.begin(ctx, m)
		}
		if err == nil {
			err = r.take(ctx, m)
		}
		if err != nil {
			return err
		}
		r.compact(ctx, m.Compacted)
		leases := len(r.granted) + len(r.gone)
		if (r.upto > r.reached || leases > 0) && (r.size+leases*leaseBytes >= roundBytes || !in.waiting()) {
			if r.complete() >= len(r.events)/2 { // otherwise most of the memory still waits for the client
				in.writing()
			}
			if err := r.round(ctx); err != nil {
				return err
			}
			in.keep(r.memory())
			if err := report(&kvdpb.StandbyStatus{Standby: s.cfg.Placement.View().Standby(), Reached: r.reached}); err != nil {
				return err
			}
		}
		in.keep(r.memory())
	}
}

// feed holds the state of one Write stream.
type feed struct {
	s       *Standby
	session uint64
	// reached is the standby's revision. upto is the last revision that has been received
	// completely.
	reached, upto int64
	// events holds, in order, the received events that are newer than the standby's revision (the
	// field reached). size is their total size in bytes.
	events []*kvdpb.HistoryEvent
	size   int
	order  eventOrder
	// granted and gone hold the leases to grant and to revoke with the next batch.
	granted, gone []*kvdpb.StandbyLease
}

// memory returns the decoded size of the events and leases that have not been written.
func (r *feed) memory() int64 {
	return int64(r.size) + int64(len(r.events))*protoutil.FixedSize(&kvdpb.HistoryEvent{}) +
		int64(len(r.granted)+len(r.gone))*(leaseBytes+protoutil.FixedSize(&kvdpb.StandbyLease{}))
}

// complete returns how many of the events belong to revisions that have been received completely.
func (r *feed) complete() int {
	return sort.Search(len(r.events), func(i int) bool { return r.events[i].Revision > r.upto })
}

// begin checks the first message of a stream against the standby's session and revision, and
// returns the stream's state.
func (s *Standby) begin(ctx context.Context, m *kvdpb.StandbyWrite) (*feed, error) {
	now, err := s.Status(ctx, nil)
	if err != nil {
		return nil, err
	}
	if err := s.checkSession(ctx, m.Session); err != nil {
		return nil, err
	}
	if now.Standby.GetRestore() != nil {
		return nil, status.Error(codes.FailedPrecondition, "kvd: a backup is being restored into the cluster")
	}
	if m.After > now.Reached {
		return nil, status.Errorf(codes.OutOfRange, "kvd: the standby has reached revision %d, and the events begin after %d", now.Reached, m.After)
	}
	return &feed{s: s, session: m.Session, reached: now.Reached, upto: m.After}, nil
}

// take validates a message and adds its events and leases to the next batch.
func (r *feed) take(ctx context.Context, m *kvdpb.StandbyWrite) error {
	if m.Session != r.session {
		return status.Error(codes.InvalidArgument, "kvd: one call belongs to one session")
	}
	if err := cmp.Or(r.order.check(m.Events), checkLeases(m.Leases)); err != nil {
		return err
	}
	if err := r.s.checkRevision(ctx, max(m.Upto, r.order.revision), 0); err != nil {
		return err
	}
	for _, e := range m.Events {
		if e.GetRevision() <= r.upto {
			return status.Errorf(codes.InvalidArgument, "kvd: revision %d comes after all up to %d was sent", e.GetRevision(), r.upto)
		}
		if e.Revision > r.reached {
			r.events = append(r.events, e)
			r.size += proto.Size(e)
		}
	}
	if m.Upto != 0 {
		if m.Upto < r.upto {
			return status.Errorf(codes.InvalidArgument, "kvd: from revision %d back to %d", r.upto, m.Upto)
		}
		r.upto = m.Upto
	}
	for _, l := range m.Leases {
		l.ProtoReflect().SetUnknown(nil) // feed.memory does not count unknown fields
		if l.GetTtl() > 0 {
			r.granted = append(r.granted, l)
		} else {
			r.gone = append(r.gone, l)
		}
	}
	return nil
}

// compact applies the source cluster's compaction to the standby. The migration tool sends the
// source's compaction revision periodically, so a skipped or failed compaction is retried later.
func (r *feed) compact(ctx context.Context, revision int64) {
	if revision == 0 || revision > r.reached {
		return
	}
	v := r.s.cfg.Placement.View()
	if revision <= max(v.CompactRevision, v.Standby().GetExact()) || r.s.checkSession(ctx, r.session) != nil {
		return
	}
	if _, err := r.s.cfg.Placement.Update(ctx, clusterstate.Command(&kvdpb.CompactHistory{Revision: revision})); err != nil {
		r.s.cfg.Logger.Info("cannot compact the standby; will retry", zap.Int64("revision", revision), zap.Error(err))
	}
}

// round writes the revisions that have been received completely, and advances the standby's
// revision.
func (r *feed) round(ctx context.Context) error {
	if err := r.s.takeLeases(ctx, r.session, r.granted); err != nil {
		return err
	}
	r.granted = nil
	if whole := r.complete(); whole > 0 {
		events := r.events[:whole]
		err := r.s.writeEvents(ctx, r.session, events, r.size, func(ctx context.Context, v *clusterstate.View) error {
			_, err := r.s.cfg.Router.WriteHistory(ctx, &router.History{Auth: v.Auth.Version(), Exact: v.Standby().Exact, Events: events})
			return err
		})
		if err != nil {
			return err
		}
		r.events = slices.Clone(r.events[whole:])
		r.size = 0
		for _, e := range r.events {
			r.size += proto.Size(e)
		}
	}
	if r.upto > r.reached {
		err := r.s.retry(ctx, r.session, func(ctx context.Context, _ *clusterstate.View) error {
			return r.s.advance(ctx, r.session, r.reached, r.upto)
		})
		if err != nil {
			return err
		}
		r.reached = r.upto
	}
	gone := r.gone
	r.gone = nil
	return r.s.takeLeases(ctx, r.session, gone)
}

// advance records the standby's new revision in the placement group. Unlike Standby.change, it does
// not read the status afterward, which would delay every batch.
func (s *Standby) advance(ctx context.Context, session uint64, from, to int64) error {
	step := &kvdpb.StandbyAdvance{From: from, To: to}
	if b := s.cfg.Placement.View().Standby(); b.GetFollower() != nil {
		now := time.Now()
		step.AtMs = now.UnixMilli()
		if err := s.beginOverdueGap(ctx, session, b, now); err != nil {
			return err
		}
	}
	_, err := s.cfg.Placement.Update(ctx, clusterstate.Command(&kvdpb.StandbyCommand{Session: session, Step: &kvdpb.StandbyCommand_Advance{Advance: step}}))
	return refusal(err)
}

// writeEvents checks the quota for events of the given size, and calls write until it succeeds. In
// a tenant, a large batch waits for its turn like any other large write.
func (s *Standby) writeEvents(
	ctx context.Context, session uint64, events []*kvdpb.HistoryEvent, size int, write func(context.Context, *clusterstate.View) error,
) error {
	// Deletes need no space, unless a tenant's own user could make up any number of them.
	if s.limited(ctx) || slices.ContainsFunc(events, func(e *kvdpb.HistoryEvent) bool { return !e.Deleted }) {
		if err := s.cfg.CheckSpace(ctx, size); err != nil {
			return err
		}
	}
	return s.retry(ctx, session, func(ctx context.Context, v *clusterstate.View) error {
		if size >= admission.LargeMessage {
			turn, err := s.cfg.Admission.Tenant.Await(ctx, admission.LargeWrite, int64(size))
			if err != nil {
				return err
			}
			defer turn.Release()
		}
		return write(ctx, v)
	})
}

// errTooManyLeases is permanent, because a retry would hold back the ends of other leases.
var errTooManyLeases = status.Error(codes.FailedPrecondition,
	"kvd: cannot import more leases: the tenant has used up its share of a member's memory. "+
		"Revoke leases at the source, or ask an administrator of the host cluster to run the command with kvctl --tenant")

// takeLeases applies the source's lease changes concurrently.
func (s *Standby) takeLeases(ctx context.Context, session uint64, some []*kvdpb.StandbyLease) error {
	if slices.ContainsFunc(some, func(l *kvdpb.StandbyLease) bool { return l.Ttl > 0 }) {
		if err := s.cfg.CheckSpace(ctx, len(some)*leaseBytes); err != nil {
			return err
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentLeases)
	for _, l := range some {
		group.Go(func() error {
			return s.retry(ctx, session, func(ctx context.Context, v *clusterstate.View) error {
				err := s.cfg.Take(ctx, l.Id, l.Ttl, v.Auth.Version())
				if errors.Is(err, memlimit.ErrExhausted) {
					return errTooManyLeases
				}
				return err
			})
		})
	}
	return group.Wait()
}

// retry retries an idempotent step of a session until it succeeds or fails permanently.
func (s *Standby) retry(ctx context.Context, session uint64, do func(ctx context.Context, v *clusterstate.View) error) error {
	delay := timeutil.NewBackoff(retryFirst, retryMax)
	for {
		if err := cmp.Or(status.FromContextError(ctx.Err()).Err(), s.checkSession(ctx, session)); err != nil {
			return err
		}
		try, cancel := context.WithTimeout(ctx, roundTimeout)
		err := do(try, s.cfg.Placement.View())
		old := auth.IsOld(err)
		if old {
			// The write was based on an outdated copy of the cluster state: this replication
			// session or a newer one has changed the standby since. Catch up and retry.
			err = s.cfg.Placement.Barrier(try)
		}
		cancel()
		switch {
		case err == nil && !old:
			return nil
		case ctx.Err() != nil:
			return status.FromContextError(ctx.Err()).Err()
		case err != nil && !isTemporary(err):
			return err
		}
		delay.Wait(ctx)
	}
}

// isTemporary reports whether an error is temporary.
func isTemporary(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted:
		return true
	}
	return false
}
