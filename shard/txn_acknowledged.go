package shard

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/readscope"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// acknowledgedTimeout limits how long a serializable read waits for a decision. Such a read must
// also succeed without quorum.
const acknowledgedTimeout = 500 * time.Millisecond

// awaitAcknowledged lets a serializable read on the owner's member see every write that was
// acknowledged before it, as it does in etcd. A parallel commit is acknowledged before its decision
// is applied, so the read waits for that decision if it may affect the read's keys.
func (r *Replica) awaitAcknowledged(ctx context.Context) {
	t := r.tenure.Load()
	if t == nil {
		return
	}
	applied := t.parts.acknowledged.Load()
	if applied == nil {
		return
	}
	if start, end, ok := readscope.From(ctx); !ok || !t.latches.HasWriter(keyspace.Span{Start: start, End: end}) {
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
