package server

import (
	"context"
	"sync"
	"time"
)

// idleAfter is how long a tenant member must have applied no Raft entry before its background loops
// stop. Any work that the last write triggered has finished by then.
const idleAfter = 15 * time.Second

// background runs a tenant member's background loops only while that member is active, so that idle
// tenants cost their host no timers.
type background struct {
	mu sync.Mutex
	// applied is the last observed count of applied entries, and activeAt is when it last changed.
	applied  uint64
	activeAt time.Time
	// stop is nil while the loops are stopped. running counts the loops that have not returned.
	stop    context.CancelFunc
	running int
	closed  bool
	done    sync.WaitGroup
}

// update starts the background loops if the tenant member is active, and stops them once it has
// been idle for idleAfter. The member is active if its count of applied entries has changed, or if
// needed is true.
func (b *background) update(applied uint64, needed bool, loops func() []func(context.Context)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.applied != 0 && b.applied != applied || needed {
		b.activeAt = time.Now()
	}
	b.applied = applied
	switch active := time.Since(b.activeAt) < idleAfter; {
	case !active && b.stop != nil:
		b.stop()
		b.stop = nil
	case active && b.stop == nil && b.running == 0 && !b.closed:
		var ctx context.Context
		ctx, b.stop = context.WithCancel(context.Background())
		for _, loop := range loops() {
			b.running++
			b.done.Go(func() {
				loop(ctx)
				b.mu.Lock()
				defer b.mu.Unlock()
				b.running--
			})
		}
	}
}

func (b *background) close() {
	b.mu.Lock()
	b.closed = true
	if b.stop != nil {
		b.stop()
	}
	b.mu.Unlock()
	b.done.Wait()
}
