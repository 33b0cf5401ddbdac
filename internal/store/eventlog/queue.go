package eventlog

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// queue passes batches of events to drain, on a goroutine that exists only while there are events.
// A full queue drops its oldest event.
type queue struct {
	limit int
	drain func([]*kvdpb.ClusterEvent)

	mu      sync.Mutex
	pending []*kvdpb.ClusterEvent
	// done is closed when the goroutine ends. It is nil if none is running.
	done   chan struct{}
	closed bool
}

func (q *queue) push(e *kvdpb.ClusterEvent) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return
	}
	if q.pending = append(q.pending, e); len(q.pending) > q.limit {
		q.pending = q.pending[1:]
	}
	if q.done == nil {
		q.done = make(chan struct{})
		go func() {
			for batch := q.next(); batch != nil; batch = q.next() {
				q.drain(batch)
			}
		}()
	}
}

func (q *queue) next() (batch []*kvdpb.ClusterEvent) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if batch, q.pending = q.pending, nil; batch == nil {
		close(q.done)
		q.done = nil
	}
	return batch
}

func (q *queue) close(ctx context.Context) error {
	q.mu.Lock()
	done := q.done
	q.closed = true
	q.mu.Unlock()
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
