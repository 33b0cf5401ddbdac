package safety

import (
	"context"
	"sync"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// diskTrial shares one test write among concurrent requests, so that a hung disk blocks only one
// goroutine.
type diskTrial struct {
	mu sync.Mutex
	// running is closed when the current write ends. It is nil between writes.
	running chan struct{}
}

func (d *diskTrial) start(write func()) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running == nil {
		d.running = make(chan struct{})
		go func() {
			write()
			d.mu.Lock()
			defer d.mu.Unlock()
			close(d.running)
			d.running = nil
		}()
	}
	return d.running
}

// diskResponds reports whether a test write finishes in time. Nothing else reveals that the disk
// of an idle member hangs, until an election needs the member's vote.
func (s *Safety) diskResponds(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout+timeutil.ScaleTimeout(responseTimeout/2, s.cfg.Election))
	defer cancel()
	select {
	case <-s.disk.start(s.cfg.TryDisk):
		return true
	case <-ctx.Done():
		return false
	}
}
