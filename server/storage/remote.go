package storage

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// remoteShards fetches the status of the shards of which this member has no replica. Concurrent
// callers share one query, and nothing is sent while there are no callers.
type remoteShards struct {
	*job
	// timeout limits a caller's wait. Status, metrics and logins must work while peers hang.
	timeout time.Duration
	// known is the last status of each shard. The map is replaced, never modified.
	known atomic.Pointer[map[uint64]*kvdpb.ReplicaStatus]
}

func newRemoteShards(describe func(context.Context) []router.ShardInfo, timeout time.Duration) *remoteShards {
	r := &remoteShards{timeout: timeout}
	r.known.Store(new(map[uint64]*kvdpb.ReplicaStatus))
	r.job = newJob(func(ctx context.Context) { r.update(describe(ctx)) })
	return r
}

// statuses queries the status of the shards of which this member has no replica, and waits for a
// query that starts after this call. For a shard that does not respond in time, it returns the last
// known status, if any. If an earlier query is still running and has exceeded r.timeout, statuses
// returns the last known statuses at once.
func (r *remoteShards) statuses() map[uint64]*kvdpb.ReplicaStatus {
	done, began := r.request()
	ctx, cancel := context.WithDeadline(context.Background(), began.Add(r.timeout))
	defer cancel()
	r.await(ctx, done)
	return *r.known.Load()
}

func (r *remoteShards) update(infos []router.ShardInfo) {
	old, known := *r.known.Load(), make(map[uint64]*kvdpb.ReplicaStatus, len(infos))
	for _, info := range infos {
		id := info.Descriptor.Shard
		// Keep the previous status if the new one is missing or comes from a replica that lags.
		known[id] = info.Status
		if info.Status.GetAppliedIndex() < old[id].GetAppliedIndex() {
			known[id] = old[id]
		}
	}
	r.known.Store(&known)
}
