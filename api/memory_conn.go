package api

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/room"
)

// backlog accounts for the request bytes that gRPC has buffered on one connection while calls wait
// for memory. gRPC does not reveal that amount. A client can send tenantWindow bytes per waiting
// call, but most requests are far smaller. So backlog charges the tenant for the bytes that the
// connection has received but not yet decoded, up to tenantWindow per waiting call.
type backlog struct {
	// unread estimates the bytes that were received but not yet decoded. The estimate is too high,
	// because it includes headers and stream messages, so settleLocked caps it.
	unread atomic.Int64
	// active is true while any call on this connection is waiting for memory.
	active atomic.Bool
	// flow identifies this connection in the queue for memory, which serves connections
	// round-robin.
	flow room.Flow

	mu      sync.Mutex
	account *room.Account
	charged int64
	// waiting holds a context.CancelCauseFunc for each waiting call, in order of arrival.
	waiting list.List
}

// received records bytes that were read from the connection.
func (b *backlog) received(bytes int) {
	if b.unread.Add(int64(bytes)); b.active.Load() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.settleLocked()
	}
}

// during calls the function wait, and meanwhile charges the connection's buffered bytes to account.
// If those bytes do not fit, the wait is canceled with room.ErrExhausted.
func (b *backlog) during(ctx context.Context, account *room.Account, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	b.mu.Lock()
	b.account = account
	place := b.waiting.PushBack(cancel)
	b.active.Store(true)
	b.settleLocked()
	b.mu.Unlock()

	err := wait(ctx)

	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting.Remove(place)
	b.settleLocked()
	if cause := context.Cause(ctx); err != nil && errors.Is(cause, room.ErrExhausted) {
		return cause
	}
	return err
}

// settleLocked updates the tenant's charge for the connection's buffered bytes. While the charge
// does not fit, it rejects the newest waiting call. A rejected call releases its own memory only
// later, so settleLocked treats that memory as already free.
func (b *backlog) settleLocked() {
	for freed := int64(0); ; freed += callBytes {
		windows, unread := int64(b.waiting.Len())*tenantWindow, b.unread.Load()
		// Cap the estimate at the most that gRPC can have buffered: one stream window per waiting
		// call, plus connWindow for calls whose handlers have not started yet.
		b.unread.Add(min(max(unread, 0), windows+connWindow) - unread)
		more := min(max(unread, 0), windows) - b.charged
		if more <= freed {
			b.account.Add(more)
		} else if err := b.account.Charge(more, room.ForCall); err != nil {
			b.waiting.Remove(b.waiting.Back()).(context.CancelCauseFunc)(err)
			continue
		}
		b.charged += more
		b.account.MarkCalls(more)
		b.active.Store(windows > 0)
		return
	}
}
