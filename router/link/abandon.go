package link

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/shard"
)

// This file ends the calls to a peer that has lost shards in a failover. Such a peer may stay
// connected and never respond, because its disk hangs or its machine is dead.

// ErrOwnerFailed ends a call to a member that has lost the call's shard in a failover. The outcome
// of the call is unknown.
var ErrOwnerFailed error = &shard.AmbiguousError{Cause: errors.New("another member has taken the shard over")}

// NoShard stands for the role of a transaction coordinator, where a call names the shards that it
// depends on.
const NoShard = 0

// tracked is a call to the peer that does not use frames.
type tracked struct {
	shard  uint64
	cancel context.CancelCauseFunc
}

// Track registers a gRPC call to the peer that depends on its ownership of a shard, and that is
// safe to repeat. The returned context ends like a pending [Call], with the cause ErrOwnerFailed or
// ErrConnectionLost. The caller must call done.
func (l *Link) Track(ctx context.Context, shard uint64) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	t := &tracked{shard: shard, cancel: cancel}
	l.mu.Lock()
	l.mu.tracked[t] = struct{}{}
	l.mu.Unlock()
	return ctx, func() {
		l.mu.Lock()
		delete(l.mu.tracked, t)
		l.mu.Unlock()
		cancel(nil)
	}
}

// Abandon fails the pending calls that depend on any of the given shards with ErrOwnerFailed.
//
// A call that must not be repeated fails only after grace. A peer that still works responds by
// then, and reports whether the call had an effect.
//
// With NoShard, Abandon also ends the peer's session, which releases the shards that the peer has
// reserved here as a coordinator.
func (l *Link) Abandon(shards map[uint64]bool, grace time.Duration) {
	var now, later []uint64
	var others []*tracked
	l.mu.Lock()
	for id, c := range l.mu.calls {
		switch {
		case !slices.ContainsFunc(c.shards, func(s uint64) bool { return shards[s] }):
		case c.once:
			later = append(later, id)
		default:
			now = append(now, id)
		}
	}
	for t := range l.mu.tracked {
		if shards[t.shard] {
			others = append(others, t)
		}
	}
	if shards[NoShard] {
		defer l.mu.hangUp()
		l.mu.session, l.mu.hangUp = context.WithCancel(context.Background())
	}
	l.mu.Unlock()
	for _, t := range others {
		t.cancel(ErrOwnerFailed)
	}
	l.abandon(now)
	if len(later) > 0 {
		l.spawn(func(ctx context.Context) {
			if timeutil.Sleep(ctx, grace) {
				l.abandon(later)
			}
		})
	}
}

func (l *Link) abandon(ids []uint64) {
	for _, id := range ids {
		if c := l.cancel(id); c != nil {
			c.finish(ErrOwnerFailed)
		}
	}
}
