package storage

import (
	"context"
	"sync"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// remoteShards fetches the status of the shards that this member has no replica of. It sends one
// query at a time for all callers, and nothing while there are no callers.
type remoteShards struct {
	describe func(context.Context) []router.ShardInfo
	// timeout limits a caller's wait. Status, metrics and logins must work while peers hang.
	timeout time.Duration
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu sync.Mutex
	// known is the last status of each shard. The map is replaced, never modified.
	known map[uint64]*kvdpb.ReplicaStatus
	// began is when the current query started, or zero if there is none.
	began time.Time
	// next is closed when the next query has finished. It is nil if no caller needs another query.
	next chan struct{}
}

func newRemoteShards(describe func(context.Context) []router.ShardInfo, timeout time.Duration) *remoteShards {
	r := &remoteShards{describe: describe, timeout: timeout}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// statuses returns the result of a query that started after the call. For a shard that does not
// respond in time, it returns the last known status, if any.
func (r *remoteShards) statuses() map[uint64]*kvdpb.ReplicaStatus {
	done, wait := r.request()
	ctx, cancel := context.WithTimeout(r.ctx, wait)
	defer cancel()
	select {
	case <-done:
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.known
}

// request schedules a query. Callers do not wait behind a query that is already overdue.
func (r *remoteShards) request() (done <-chan struct{}, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next == nil {
		r.next = make(chan struct{})
	}
	if r.began.IsZero() && r.ctx.Err() == nil {
		r.began = time.Now()
		r.running.Go(r.run)
	}
	return r.next, r.timeout - time.Since(r.began)
}

// run sends queries until no caller needs another one.
func (r *remoteShards) run() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.next != nil && r.ctx.Err() == nil {
		done := r.next
		r.next, r.began = nil, time.Now()
		r.mu.Unlock()
		infos := r.describe(r.ctx)
		r.mu.Lock()
		known := make(map[uint64]*kvdpb.ReplicaStatus, len(infos))
		for _, info := range infos {
			id := info.Descriptor.Shard
			// The response may be missing, or come from a replica that lags.
			if known[id] = info.Status; info.Status.GetAppliedIndex() < r.known[id].GetAppliedIndex() {
				known[id] = r.known[id]
			}
		}
		r.known = known
		close(done)
	}
	r.began = time.Time{}
}

func (r *remoteShards) close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.running.Wait()
}
