package api

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
)

// backlog accounts for the request bytes that gRPC or net/http has buffered on one connection while
// gRPC calls wait for memory. Neither reveals that amount. A client can send tenantWindow bytes per
// waiting call, but most requests are far smaller. So backlog charges the tenant for the bytes that
// the connection has received but not yet decoded, up to tenantWindow per waiting call.
type backlog struct {
	// unread estimates the bytes that the connection has received but gRPC has not yet decoded. It
	// overestimates, because the bytes of headers and stream messages are never subtracted. So
	// settleLocked caps it at what gRPC can have buffered.
	unread atomic.Int64
	// readAhead is what each waiting call can buffer in addition to its window.
	readAhead atomic.Int64
	// active is true while any call on this connection is waiting for memory.
	active atomic.Bool
	// flow identifies this connection in the queue for memory, which serves connections
	// round-robin.
	flow memlimit.Flow

	mu      sync.Mutex
	account *memlimit.Account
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

// join registers a waiting call until the function leave is called, and meanwhile charges the
// connection's buffered bytes to account. If those bytes do not fit, the returned context is
// canceled with the cause memlimit.ErrExhausted.
func (b *backlog) join(ctx context.Context, account *memlimit.Account) (_ context.Context, leave func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.account = account
	place := b.waiting.PushBack(cancel)
	b.active.Store(true)
	b.settleLocked()
	return ctx, func() {
		cancel(nil)
		b.mu.Lock()
		defer b.mu.Unlock()
		b.waiting.Remove(place)
		b.settleLocked()
	}
}

// settleLocked charges the connection's buffered bytes to the tenant's memory budget. If they do
// not fit, it rejects waiting calls, newest first, until they do. It counts the memory of a
// rejected call as already free, although the call releases that memory only later.
func (b *backlog) settleLocked() {
	for freed := int64(0); ; freed += callBytes {
		windows, unread := int64(b.waiting.Len())*(tenantWindow+b.readAhead.Load()), b.unread.Load()
		// Cap b.unread at the most that gRPC can have buffered. That is one HTTP/2 stream window
		// per waiting call, plus the connection's window for calls whose handlers have not started
		// yet.
		b.unread.Add(min(max(unread, 0), windows+connWindow) - unread)
		more := min(max(unread, 0), windows) - b.charged
		if more <= freed {
			b.account.Add(more)
		} else if err := b.account.Charge(more, memlimit.ForCall); err != nil {
			b.waiting.Remove(b.waiting.Back()).(context.CancelCauseFunc)(err)
			continue
		}
		b.charged += more
		b.account.MarkCalls(more)
		b.active.Store(windows > 0)
		return
	}
}
