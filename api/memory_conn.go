package api

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/room"
)

// backlog charges the bytes that gRPC has buffered for the calls of one connection that wait for
// memory. A client can send tenantWindow bytes for each such call, but most requests are far
// smaller, and gRPC does not reveal how much it holds. So the charge is what the connection has
// received and no call has decoded, up to tenantWindow for each waiting call.
type backlog struct {
	// unread estimates the bytes that were received and not decoded. It is too high, because it
	// includes headers and the messages of streams, and settleLocked trims it.
	unread atomic.Int64
	// active is set while calls are waiting.
	active atomic.Bool
	// flow lets the connection take turns with others in the queue for memory.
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

// during calls wait, and cancels it with room.ErrExhausted if the backlog does not fit the account.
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

// settleLocked updates the charge, and rejects the newest calls until it fits. Those calls release
// their own memory only later, so it counts as freed already.
func (b *backlog) settleLocked() {
	for freed := int64(0); ; freed += callBytes {
		windows, unread := int64(b.waiting.Len())*tenantWindow, b.unread.Load()
		// Calls whose handlers have not started yet can account for another connWindow.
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
