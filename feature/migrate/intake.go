package migrate

import (
	"context"
	"io"

	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/protoutil"
)

const (
	// A stream receives up to readAheadParts messages with readAheadBytes in total while its
	// previous batch is written. etcd sends one message per revision.
	readAheadParts = 1024
	readAheadBytes = 4 << 20
	// tenantCopies is how often a tenant is charged for a batch. As for any other write, the batch
	// is also in the Raft log or in the send queue to a peer.
	tenantCopies = 2
)

var (
	errNoMemory = status.Error(codes.ResourceExhausted, "kvd: other imports hold this member's memory: retry when they have finished")
	errEvicted  = status.Error(codes.ResourceExhausted,
		"kvd: the import was stopped, because it held memory too long while other requests were waiting: retry it")
)

// intake receives the messages of an import stream, and accounts for their memory. Only the
// stream's handler may call its methods.
//
// # Invariants
//
//  1. A message is decoded only after its decoded size is reserved. It stays reserved until the
//     handler has written or dropped its contents.
//  2. A tenant's own users reserve from the tenant's memory for requests. The host cluster and its
//     administrators must be able to restore any revision that fits into the member, so they have a
//     separate, larger budget.
//  3. A stream never waits for request memory while it holds some. It first moves what it holds to
//     the tenant's account for sessions, which rejects instead of waiting.
//  4. A stream that holds memory while it waits for its client is evicted like any stalled request.
type intake struct {
	// ctx ends with the stream, or when the stream is evicted.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// tenant is nil unless the caller is one of a tenant's own users.
	tenant *admission.Control
	share  *memlimit.Share
	copies int64
	// held reserves copies times bytes.
	held  *memlimit.Reservation
	bytes int64

	// parts holds the messages that were read ahead. window limits their size, and queued, if not
	// nil, charges it to the tenant. ended is the stream's error, which is set before parts closes.
	parts  chan *protoutil.EncodedMessage
	window *semaphore.Weighted
	queued *memlimit.Hold
	ended  error
}

// openIntake starts to receive from stream. The caller must close the intake.
func (s *Standby) openIntake(stream grpc.ServerStream) *intake {
	in := &intake{
		share: s.trustedMemory(), copies: 1, parts: make(chan *protoutil.EncodedMessage, readAheadParts), window: semaphore.NewWeighted(readAheadBytes),
	}
	in.ctx, in.cancel = context.WithCancelCause(stream.Context())
	if s.limited(in.ctx) {
		in.tenant, in.copies = s.cfg.Admission, tenantCopies
		in.share, in.queued = in.tenant.Memory.Requests, in.tenant.Memory.Sessions.Hold()
	}
	in.held = in.share.NewReservation()
	go func() {
		defer close(in.parts)
		in.ended = in.readAhead(stream)
	}()
	return in
}

func (in *intake) close() {
	in.cancel(nil)
	in.held.Release()
	if in.queued != nil {
		in.queued.Release()
	}
}

func (in *intake) readAhead(stream grpc.ServerStream) error {
	for {
		part := &protoutil.EncodedMessage{}
		if err := stream.RecvMsg(part.Target()); err != nil {
			return err
		}
		if in.window.Acquire(in.ctx, min(part.Len(), readAheadBytes)) != nil {
			return in.stopped()
		}
		if in.queued != nil {
			if err := in.queued.Grow(part.Len(), memlimit.ForCall); err != nil {
				return err
			}
		}
		select {
		case in.parts <- part:
		case <-in.ctx.Done():
			return in.stopped()
		}
	}
}

// stopped returns the client's error after in.ctx has ended.
func (in *intake) stopped() error {
	if context.Cause(in.ctx) == errEvicted {
		return errEvicted
	}
	return status.FromContextError(in.ctx.Err()).Err()
}

// finish returns the error for the client, given the handler's.
func (in *intake) finish(err error) error {
	switch {
	case err == nil, err == io.EOF:
		return nil
	case in.ctx.Err() != nil:
		return in.stopped()
	}
	return err
}

// waiting reports whether another message has already arrived.
func (in *intake) waiting() bool { return len(in.parts) > 0 }

// next decodes the next message into m, and adds its memory to the reservation. It returns io.EOF
// after the last message.
func (in *intake) next(m proto.Message) error {
	in.held.Sending(func() { in.cancel(errEvicted) })
	select {
	case <-in.ctx.Done():
		return in.stopped()
	case part, ok := <-in.parts:
		if !ok {
			return in.ended
		}
		if err := in.grow(part.Len() + part.Overhead(m)); err != nil {
			return err
		}
		if in.queued != nil {
			in.queued.Shrink(part.Len())
		}
		in.window.Release(min(part.Len(), readAheadBytes))
		return part.Decode(m)
	}
}

func (in *intake) grow(more int64) error {
	err := in.held.Take(memlimit.Size{Kept: in.copies * more})
	switch {
	case err == nil:
	case in.share.TooLarge(err):
		return in.tooLarge(in.bytes + more)
	case !in.held.Lacked(err):
		return errEvicted
	case in.tenant == nil:
		return errNoMemory
	default:
		err = in.await(in.copies * (in.bytes + more))
	}
	in.bytes += more
	return err
}

// await queues for a reservation that replaces the present one.
func (in *intake) await(total int64) error {
	r := admission.Request{Control: in.tenant, Short: true}
	defer r.End()
	if err := r.Charge(in.ctx, in.bytes, memlimit.ForCall); err != nil {
		return err
	}
	in.held.Release()
	if err := r.ReserveBody(in.ctx, total, nil); err != nil {
		return err
	}
	in.held, r.Body = r.Body, nil
	in.held.Resize(total)
	return nil
}

func (in *intake) tooLarge(bytes int64) error {
	limit, advice := "this member allows for imports", "give the members more memory"
	if in.tenant != nil {
		in.tenant.Tenant.Rejected(admission.RequestMemory)
		limit, advice = "a tenant's requests may use", "ask an administrator of the host cluster to run the command with kvctl --tenant"
	}
	return status.Errorf(codes.FailedPrecondition, "kvd: cannot import a revision or batch of over %d MiB in memory, which is more than %s: %s",
		bytes>>20, limit, advice)
}

// writing exempts the stream from eviction until the next message, while the handler writes.
func (in *intake) writing() { in.held.Idle() }

// keep lowers the reservation to the bytes that the handler still holds. That restarts the time
// until an eviction, so keep does nothing unless it frees at least half.
func (in *intake) keep(bytes int64) {
	if bytes <= in.bytes/2 {
		in.bytes = bytes
		in.held.Resize(in.copies * bytes)
	}
}
