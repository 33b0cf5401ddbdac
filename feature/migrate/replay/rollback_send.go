package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/migrate/source"
)

// send writes the queued revisions to the etcd, until ctx ends or an error occurs.
func (c *replicator) send(ctx context.Context) error {
	steps := max(1, min(maxSteps, c.MaxTxnOps/4))
	// The etcd catches up in rounds. Each replays from first to goal, kvd's revision when it began.
	began, first, caughtUp := time.Now(), c.reached.Load(), false
	goal, err := c.from.Revision(ctx)
	if err != nil {
		return err
	}
	for {
		some, err := c.queue.take(ctx, steps, c.MaxTxnOps)
		if err != nil {
			return err
		}
		for rest := some; len(rest) > 0; {
			b := newBundle(rest)
			if err := c.commit(ctx, b); err != nil {
				return err
			}
			for _, s := range b.steps {
				c.reached.Store(s.number)
				if s.skipped {
					c.skipped++
				}
			}
			rest = rest[len(b.steps):]
		}
		c.queue.done(some)
		reached := c.reached.Load()
		if reached >= goal && !caughtUp {
			if goal, err = c.from.Revision(ctx); err != nil {
				return err
			}
			caughtUp = fitsPause(goal-reached, reached-first, time.Since(began))
			began, first = time.Now(), reached
		}
		if c.OnProgress != nil {
			c.OnProgress(RollbackProgress{Reached: reached, Current: max(c.current.Load(), reached), Skipped: c.skipped, CaughtUp: caughtUp})
		}
		if err := c.leases.Reached(ctx, reached); err != nil {
			return err
		}
	}
}

// commit applies a group of kvd revisions (a bundle) to etcd. It sends one copy of the bundle's
// transaction per revision, all concurrently. Each copy applies the next kvd revision as one etcd
// revision.
func (c *replicator) commit(ctx context.Context, b *bundle) error {
	if done, err := c.revoke(ctx, b.steps[0]); err != nil {
		return err
	} else if done {
		return c.verify(ctx, b.steps)
	}
	ops := make([][]*etcdserverpb.RequestOp, len(b.steps))
	for i, s := range b.steps {
		// A client may have reused the ID of a lease that was revoked while the step was queued.
		err := c.leases.ensureEvents(ctx, s.events)
		if err == nil {
			ops[i], err = c.ops(ctx, s)
		}
		if err != nil {
			return fmt.Errorf("revision %d: %w", s.number, err)
		}
	}
	// All of the concurrent requests carry the same transaction, so marshal it only once.
	message, err := proto.Marshal(b.request(ops))
	if err != nil {
		return fmt.Errorf("revision %d: %w", b.steps[0].number, err)
	}
	request := &source.RawFrame{Bytes: message}
	requests, requestsCtx := errgroup.WithContext(ctx)
	var unsure atomic.Bool
	for range b.steps {
		requests.Go(func() error { return c.request(requestsCtx, b, request, &unsure) })
	}
	err = requests.Wait()
	if unsure.Load() && (err == nil || errors.Is(err, errAhead)) {
		return cmp.Or(c.verify(ctx, b.steps), err)
	}
	return err
}

// errTooLarge means that the etcd cannot apply a revision atomically.
var errTooLarge = errors.New("is too large for the etcd: " +
	"restart the etcd with a larger --max-request-bytes and run this command again, or restore a new etcd from a snapshot of kvd")

// request sends one copy of a bundle's transaction to the etcd, and retries if that fails. It then
// checks that the etcd's resulting revision is the expected one. It sets unsure if the bundle was
// already complete, because another client's write to the same key can make it look so.
func (c *replicator) request(ctx context.Context, b *bundle, request *source.RawFrame, unsure *atomic.Bool) error {
	resp := new(etcdserverpb.TxnResponse)
	first, last := b.steps[0].number, b.steps[len(b.steps)-1].number
	err := c.retrier.Do(ctx, "writing revisions", func(ctx context.Context) error {
		return c.To.ActiveConnection().Invoke(ctx, etcdserverpb.KV_Txn_FullMethodName, request, resp, source.Verbatim, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	})
	if source.TooLarge(err) {
		return fmt.Errorf("revision %d (%d bytes) %w", first, len(request.Bytes), errTooLarge)
	}
	if err != nil {
		return fmt.Errorf("revisions %d to %d: %w", first, last, err)
	}
	had, got := b.had(resp), resp.Header.Revision
	if had == len(b.steps) {
		unsure.Store(true)
	}
	switch {
	case had == len(b.steps) && got == last:
		return nil // requests whose responses were lost have completed the bundle
	case had == len(b.steps) && got > last:
		return errAhead
	case had < len(b.steps) && got == b.steps[had].number:
		return nil
	}
	return &DivergedError{b.steps[min(had, len(b.steps)-1)].number, fmt.Sprintf(
		"the write got revision %d, so another client is writing to the etcd, or the etcd has expired a lease", got)}
}

const (
	// queueSteps and queueBytes limit the send queue.
	queueSteps = 1024
	queueBytes = 16 << 20
)

// sendQueue holds the kvd revisions that wait to be sent to the etcd, in order. A nil entry marks
// the end of a batch that was read from kvd. It wakes the sender, so that progress is reported even
// if the batch had no changes.
type sendQueue struct {
	steps    chan *step
	capacity *semaphore.Weighted
	// first is a revision that was already received from the channel q.steps, but did not fit in
	// the previous group of revisions to send. The next call of sendQueue.take returns it first.
	first *step
}

func newSendQueue() *sendQueue {
	return &sendQueue{steps: make(chan *step, queueSteps), capacity: semaphore.NewWeighted(queueBytes)}
}

// weight returns the number of bytes that a queued revision counts toward the queue's size limit.
func weight(s *step) int64 { return int64(min(s.bytes, queueBytes)) }

// put adds a revision to the send queue. It waits while the queue is full.
func (q *sendQueue) put(ctx context.Context, s *step) error {
	if s != nil {
		if err := q.capacity.Acquire(ctx, weight(s)); err != nil {
			return context.Cause(ctx)
		}
	}
	select {
	case q.steps <- s:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// take waits until the queue has an entry. It then removes and returns the next group of revisions
// to send. A group is either several small revisions, or one revision that is too large to be
// combined with others. The parameter "most" limits the number of revisions. The result may be
// empty.
func (q *sendQueue) take(ctx context.Context, most, maxOps int) (some []*step, err error) {
	next, bytes := q.first, 0
	q.first = nil
	if next == nil {
		select {
		case next = <-q.steps:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	for {
		if next != nil {
			if len(some) > 0 && (len(some) == most || bytes+next.bytes > bundleBytes || !some[0].joins(maxOps) || !next.joins(maxOps)) {
				q.first = next
				return some, nil
			}
			some, bytes = append(some, next), bytes+next.bytes
		}
		select {
		case next = <-q.steps:
		default:
			return some, nil
		}
	}
}

// done frees the space that the given revisions took in the queue. Call it after they have been
// sent.
func (q *sendQueue) done(steps []*step) {
	for _, s := range steps {
		q.capacity.Release(weight(s))
	}
}
