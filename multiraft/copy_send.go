package multiraft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// An interrupted copy is offered again after firstCopyRetry, and then at least every
	// maxOfferRetry. A failed copy needs a new checkpoint, so its delay grows to maxCopyRetry.
	firstCopyRetry = 100 * time.Millisecond
	maxOfferRetry  = time.Second
	maxCopyRetry   = 15 * time.Second
	// maxBackingOff leaves half of Dragonboat's 64 snapshot connections to the copies that can run.
	maxBackingOff = 32
	// maxFailedCheckpoints is how many checkpoints in a row may fail before writes pause for one.
	maxFailedCheckpoints = 3
)

// beginCopy holds the log from the applied index on, and begins a checkpoint if the state can be
// sent as files. No entry may be applied during the call.
func (r *replica) beginCopy() *hold {
	h := r.host
	o := &hold{floor: r.applied.Load(), sent: make(chan struct{})}
	o.ctx, o.cancel = context.WithCancelCause(r.ctx)
	h.copier.holding.Add(1)
	context.AfterFunc(o.ctx, func() {
		h.copier.holding.Add(-1)
		if r.truncationHeld.Load() {
			h.compactor.schedule(r)
		}
	})
	if r.store != nil {
		if o.checkpoint = r.beginCheckpoint(o.ctx); o.checkpoint != nil {
			o.id = rand.Uint64() | 1
		}
	}
	o.disks, o.heardAt = h.cfg.Disks(), time.Now()
	r.holds.add(o)
	return o
}

// beginCheckpoint returns nil if the state must be sent as a stream. Normally, the checkpoint is
// completed later, while entries are applied. If that keeps failing, it is completed here, where no
// write can overtake it.
func (r *replica) beginCheckpoint(ctx context.Context) *transfer.Checkpoint {
	cp := r.store.Checkpoint()
	if cp == nil || r.failedCheckpoints.Load() < maxFailedCheckpoints {
		return cp
	}
	r.failedCheckpoints.Store(0)
	if err := cp.Complete(ctx); err != nil {
		cp.Close()
		r.host.log.Warn("could not take a checkpoint; sending the replica as rows", zap.Uint64("shard", r.shard), zap.Error(err))
		return nil
	}
	cp.Complete = func(context.Context) error { return nil }
	return cp
}

// completeCheckpoint completes a hold's checkpoint, and counts its failures.
func (r *replica) completeCheckpoint(o *hold) error {
	r.holds.update(o, func() error { o.completing = true; return nil })
	err := o.checkpoint.Complete(o.ctx)
	r.holds.update(o, func() error { o.completing, o.heardAt = false, time.Now(); return nil })
	if err == nil {
		r.failedCheckpoints.Store(0)
	} else if o.ctx.Err() == nil {
		r.failedCheckpoints.Add(1)
	}
	return err
}

// send copies the checkpoint that a snapshot refers to, and then delivers the snapshot.
//
// It reports no error, because Dragonboat would drop the messages of all groups to that member for
// about a second. Raft does not rely on the result: it probes the receiver, and requests another
// snapshot if the receiver still needs one.
func (c *copier) send(member uint64, ref reference, chunks []raftpb.Chunk) {
	r := c.h.replica(chunks[0].ShardID)
	if r == nil {
		return
	}
	o, running := r.holds.claim(ref.id, &chunks[0], member)
	if o == nil {
		if running != nil {
			select {
			case <-running.sent:
			case <-r.ctx.Done():
			}
		}
		return
	}
	defer close(o.sent)
	err := c.offer(r, o, chunks)
	if err != nil {
		err = cmp.Or(context.Cause(o.ctx), err)
	}
	r.holds.finish(o, false, err)
	o.checkpoint.Close()
	if err == nil || r.ctx.Err() != nil || errors.Is(err, ErrNotLeader) {
		r.failedCopies.Store(0)
		return
	}
	if status.Code(err) == codes.ResourceExhausted {
		o.checkpoint.Shrink()
	}
	c.h.log.Warn("could not copy a replica; will retry", zap.Uint64("shard", r.shard),
		zap.String("member", fmt.Sprintf("%016x", member)), zap.Error(err))
	defer c.backingOff.Add(-1)
	if c.backingOff.Add(1) <= maxBackingOff {
		// With a fixed delay, the pause for a checkpoint could always go to the same receiver.
		delay := timeutil.BackoffDelay(firstCopyRetry, maxCopyRetry, int(r.failedCopies.Add(1)))
		timeutil.Sleep(r.ctx, delay-rand.N(delay/2))
	}
}

// offer completes the checkpoint and offers it. It repeats the offer after each interruption, until
// the hold ends.
func (c *copier) offer(r *replica, o *hold, chunks []raftpb.Chunk) error {
	if err := r.completeCheckpoint(o); err != nil {
		return err
	}
	source, err := transfer.NewSource(o.checkpoint, &c.packer)
	if err != nil {
		return err
	}
	offer := &kvdpb.CopyOffer{Files: source.Files}
	for i := range chunks {
		b, err := chunks[i].Marshal()
		if err != nil {
			return err
		}
		offer.Chunks = append(offer.Chunks, b)
	}
	serve := func(s *transfer.Source) { r.holds.update(o, func() error { o.source = s; return nil }) }
	for delay := timeutil.NewBackoff(firstCopyRetry, maxOfferRetry); ; {
		conn, err := c.h.cfg.Mesh.Conn(o.member)
		if err != nil {
			return err
		}
		serve(source)
		_, err = kvdpb.NewCopiesClient(conn).Offer(o.ctx, offer)
		serve(nil)
		if status.Code(err) != codes.Unavailable || !delay.Wait(o.ctx) {
			return err
		}
	}
}

// Read implements kvdpb.CopiesServer.
func (c *copier) Read(ctx context.Context, req *kvdpb.CopyRead) (*kvdpb.CopyPiece, error) {
	from, _ := peer.MemberFrom(ctx)
	var source *transfer.Source
	if r := c.h.replica(req.Group); r != nil {
		r.holds.each(func(o *hold) error {
			if o.id == req.Checkpoint && o.member == from {
				source, o.heardAt = o.source, time.Now()
			}
			return nil
		})
	}
	if source == nil {
		return nil, status.Error(codes.NotFound, "the sender no longer offers the copy")
	}
	c.readAt.Store(from, time.Now())
	piece, err := source.Read(req)
	if err != nil {
		return nil, err
	}
	if err := c.limiter.Wait(ctx, int64(len(piece.Data))); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	c.tracker.Sent.Add(int64(len(piece.Data)))
	return piece, nil
}
