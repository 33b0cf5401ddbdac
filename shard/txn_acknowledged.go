package shard

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/request/reqctx"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// acknowledgedTimeout limits how long a serializable read waits until the outcome of a cross-shard
// transaction is applied. The limit is needed because a serializable read must also succeed without
// quorum.
const acknowledgedTimeout = 500 * time.Millisecond

// awaitAcknowledged lets a serializable read on the owner's member see every write that was
// acknowledged before the read, as in etcd. A parallel commit (see [commitGroup]) is acknowledged
// before its writes reach the store. So the read waits for those writes if they may affect its
// keys.
func (r *Replica) awaitAcknowledged(ctx context.Context) {
	t := r.tenure.Load()
	if t == nil {
		return
	}
	applied := t.parts.acknowledged.Load()
	if applied == nil {
		return
	}
	if start, end, ok := reqctx.ReadScope(ctx); !ok || !t.latches.HasWriter(keyspace.Span{Start: start, End: end}) {
		return
	}
	t.pipeline.Hurry()
	timeout := time.NewTimer(t.cfg.scaled(acknowledgedTimeout))
	defer timeout.Stop()
	select {
	case <-*applied:
	case <-timeout.C:
	case <-t.ctx.Done():
	case <-ctx.Done():
	}
}
