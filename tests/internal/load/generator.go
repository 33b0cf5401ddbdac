package load

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// maxErrors limits how many errors a Generator reports in full.
const maxErrors = 20

// Generator runs request loops and collects their errors. It is safe for concurrent use.
type Generator struct {
	// ctx is the caller's context. running is derived from ctx, and is also canceled by Stop.
	ctx, running context.Context
	stop         context.CancelFunc
	clients      sync.WaitGroup

	mu struct {
		sync.Mutex
		errs   []error
		failed int
	}
}

// New returns a Generator that runs until Stop is called or ctx ends.
func New(ctx context.Context) *Generator {
	g := &Generator{ctx: ctx}
	g.running, g.stop = context.WithCancel(ctx)
	return g
}

// Loop starts clients that each call request once per interval, or without a pause if interval is
// 0. A client has one request in flight at most, and continues after an error. The arguments of
// request are the client's index and the number of its earlier requests.
func (g *Generator) Loop(clients int, interval time.Duration, request func(client, n int) error) {
	for client := range clients {
		g.clients.Go(func() {
			tick := time.Tick(interval)
			for n := 0; g.wait(tick); n++ {
				g.fail(request(client, n))
			}
		})
	}
}

// Rate starts a request once per interval, even if earlier requests are still in flight.
func (g *Generator) Rate(interval time.Duration, request func(n int) error) {
	g.Loop(1, interval, func(_, n int) error {
		g.clients.Go(func() { g.fail(request(n)) })
		return nil
	})
}

// wait blocks until the next tick, unless tick is nil, and reports whether g is still running.
func (g *Generator) wait(tick <-chan time.Time) bool {
	if tick != nil {
		select {
		case <-tick:
		case <-g.running.Done():
		}
	}
	return g.running.Err() == nil
}

// fail records an error. Errors after the end of the caller's context are expected and ignored.
func (g *Generator) fail(err error) {
	if err == nil || g.ctx.Err() != nil {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.failed++; g.mu.failed <= maxErrors {
		g.mu.errs = append(g.mu.errs, fmt.Errorf("%s: %w", clock(time.Now()), err))
	}
}

// Stop waits for the requests in flight, and returns the errors of all requests. To abandon those
// requests instead, cancel the context first. Stop may be called more than once.
func (g *Generator) Stop() error {
	g.stop()
	g.clients.Wait()
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mu.failed == 0 {
		return nil
	}
	return fmt.Errorf("%d requests failed:\n%w", g.mu.failed, errors.Join(g.mu.errs...))
}

// Each calls the given function for each index from 0 to n-1. The argument limit is the maximum
// number of concurrent calls. The first error cancels the other calls and is returned.
func Each(ctx context.Context, n, limit int, do func(ctx context.Context, i int) error) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(limit)
	for i := range n {
		calls.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return do(ctx, i)
		})
	}
	return calls.Wait()
}

// clock formats a time as a UTC time of day, so that it can be matched with the timestamps in the
// members' logs.
func clock(t time.Time) string { return t.UTC().Format("15:04:05.000") }
