package api

import (
	"context"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/base/notify"
)

const (
	// A watch stream reads no further request while maxWatchQueueBytes are not handled yet. That is
	// about 100 requests, and a tenant's charge for the stream (streamBytes) covers it. A larger
	// request stays charged, because the stream reads the next one only after it is handled.
	maxWatchQueueBytes = 16 << 10
	// watchRequestBytes is the memory of a decoded request, apart from its keys and filters.
	watchRequestBytes = 144
)

// watchQueue passes the requests of one watch stream to a handler, in order. Requests that arrive
// during a call of the handler form the next batch. An empty queue has no goroutine.
type watchQueue struct {
	handle func(batch []*pb.WatchRequest)
	// handled is signaled after each batch.
	handled chan struct{}

	mu struct {
		sync.Mutex
		waiting []*pb.WatchRequest
		// bytes is the size of the waiting requests and of the batch that is being handled. The
		// goroutine runs while it is not zero.
		bytes int
	}
}

func newWatchQueue(handle func([]*pb.WatchRequest)) *watchQueue {
	return &watchQueue{handle: handle, handled: make(chan struct{}, 1)}
}

// add queues a request, and then waits until the queue has capacity for more.
func (q *watchQueue) add(ctx context.Context, req *pb.WatchRequest) error {
	size := watchRequestBytes + proto.Size(req) + 4*cap(req.GetCreateRequest().GetFilters())
	q.mu.Lock()
	if q.mu.bytes == 0 {
		go q.run()
	}
	q.mu.waiting, q.mu.bytes = append(q.mu.waiting, req), q.mu.bytes+size
	q.mu.Unlock()
	return q.awaitBelow(ctx, maxWatchQueueBytes)
}

// drain waits until all requests are handled.
func (q *watchQueue) drain(ctx context.Context) error { return q.awaitBelow(ctx, 1) }

func (q *watchQueue) awaitBelow(ctx context.Context, limit int) error {
	for {
		q.mu.Lock()
		bytes := q.mu.bytes
		q.mu.Unlock()
		if bytes < limit {
			return nil
		}
		select {
		case <-q.handled:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (q *watchQueue) run() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.mu.bytes > 0 {
		batch, bytes := q.mu.waiting, q.mu.bytes
		q.mu.waiting = nil
		q.mu.Unlock()
		q.handle(batch)
		q.mu.Lock()
		q.mu.bytes -= bytes
		notify.Wake(q.handled)
	}
}
