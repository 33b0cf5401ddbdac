package back

import (
	"context"

	"golang.org/x/sync/semaphore"
)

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
