package proxy

import (
	"context"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// checkInterval is how often the proxy checks whether the active cluster has been fenced for a
	// cutover.
	checkInterval = 200 * time.Millisecond
	checkTimeout  = 2 * time.Second
	// checkValidity is how long the proxy keeps forwarding requests after a check found that the
	// active cluster is not fenced. No cutover can complete within this time, because a cutover
	// waits longer (fence.Notice) after it raises the fence.
	checkValidity = 700 * time.Millisecond
)

// routing is the immutable state that says where requests go.
type routing struct {
	side *side
	// paused is set while the proxy holds back client requests for a cutover.
	paused bool
	// over is closed when the proxy replaces this routing value with a new one.
	over chan struct{}
}

// setRouting routes requests to the given cluster, or holds them back if paused is true. The
// parameter "old" is the routing that the caller last read. setRouting does nothing if another
// goroutine has replaced that routing since.
func (p *Proxy) setRouting(old *routing, to *side, paused bool) {
	next := &routing{side: to, paused: paused, over: make(chan struct{})}
	if !p.routing.CompareAndSwap(old, next) {
		return
	}
	close(old.over)
	switch {
	case paused:
		p.pausedSince.Store(time.Now().UnixNano())
		p.log.Info("the cluster is fenced for a cutover; holding requests", zap.String("side", to.name))
	default:
		p.log.Info("resuming requests",
			zap.String("side", to.name), zap.Duration("paused", time.Since(time.Unix(0, p.pausedSince.Load()))))
	}
}

// turn periodically checks which cluster should receive requests, until ctx ends.
func (p *Proxy) turn(ctx context.Context) {
	silent := false
	for range timeutil.Every(ctx, checkInterval) {
		err := p.lookAfter(ctx, time.Now())
		if err != nil && !silent && ctx.Err() == nil {
			p.log.Warn("cannot determine whether a cluster is fenced", zap.String("side", p.routing.Load().side.name), zap.Error(err))
		}
		silent = err != nil
	}
}

// lookAfter checks whether the active cluster is fenced. It skips the check if another check, which
// began after the given time, has already found no fence.
func (p *Proxy) lookAfter(ctx context.Context, since time.Time) error {
	select {
	case p.looking <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-p.looking }()
	if last := p.looked.Load(); last != nil && last.began.After(since) {
		return nil
	}
	return p.lookOnce(ctx)
}

// looked records a check that found no fence on the active cluster. It holds the check's start
// time, and the proxy's routing state at that check.
type looked struct {
	began time.Time
	at    *routing
}

// lookOnce checks whether the active cluster is fenced. If so, it pauses requests, and switches to
// the other cluster as soon as that cluster accepts writes.
//
// A cluster without a fence may still be outdated. A rollback lifts the fence of the old source,
// and marks that cluster as not ready for clients instead (fence.Reserve). lookOnce looks for this
// marker only if it has no recent successful check. A proxy that checks regularly does not need the
// marker: it cannot miss the fence, which lasts longer than the interval between checks.
func (p *Proxy) lookOnce(ctx context.Context) error {
	now := p.routing.Load()
	began := time.Now()
	found, err := now.side.look(ctx, !p.certain())
	if err != nil {
		return err
	}
	if !found.fenced {
		if now.paused {
			p.setRouting(now, now.side, false)
		}
		p.looked.Store(&looked{began, p.routing.Load()})
		return nil
	}
	if !now.paused {
		p.setRouting(now, now.side, true)
		now = p.routing.Load()
	}
	other := p.other(now.side)
	if other == nil {
		return nil
	}
	open, err := other.takes(ctx, found.revision)
	if !open {
		p.log.Debug("the other side takes no writes yet", zap.String("side", other.name), zap.Error(err))
		return nil
	}
	p.setRouting(now, other, false)
	return nil
}

func (p *Proxy) other(than *side) *side {
	if than == p.from {
		return p.to
	}
	return p.from
}

// certain reports whether the active cluster was found unfenced so recently that no cutover can
// have happened since.
func (p *Proxy) certain() bool {
	last := p.looked.Load()
	return p.to == nil || last != nil && time.Since(last.began) < checkValidity && last.at == p.routing.Load()
}

// confirm waits until requests are not paused and a recent check shows that the active cluster has
// not been replaced. It returns the routing to use.
func (p *Proxy) confirm(ctx context.Context) (*routing, error) {
	arrived := time.Now()
	for {
		now, err := p.open(ctx)
		if err != nil || p.certain() {
			return now, err
		}
		if err := p.lookAfter(ctx, arrived); err != nil {
			return nil, status.Errorf(codes.Unavailable, "kvd proxy: cannot determine whether the cutover has happened: %v", err)
		}
		// Accept any check that began after this request arrived, even if the check is now older
		// than checkValidity. Such a check shows that the cluster had not been replaced when the
		// request arrived.
		if last := p.looked.Load(); last != nil && last.began.After(arrived) && last.at == now {
			return now, nil
		}
	}
}

// open waits until requests are not paused.
func (p *Proxy) open(ctx context.Context) (*routing, error) {
	for {
		now := p.routing.Load()
		if !now.paused {
			return now, nil
		}
		select {
		case <-now.over:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// refused handles a request that failed with ErrCorrupt, and reports whether to resend it. It
// returns true if a migration's fence caused the error, and false for a real CORRUPT alarm.
func (p *Proxy) refused(ctx context.Context, by *routing) bool {
	if p.to == nil {
		return false // nothing would end the pause
	}
	found, err := by.side.look(ctx, true)
	if err != nil || found.corrupt && !found.fenced {
		return false
	}
	if found.fenced && !by.paused {
		p.setRouting(by, by.side, true)
	}
	return true
}

// current reports whether the given cluster is known not to have been replaced yet. Unlike confirm,
// it does not wait for a pause to end.
func (p *Proxy) current(ctx context.Context, at *side) bool {
	if p.certain() {
		return !p.moved(at)
	}
	found, err := at.look(ctx, true)
	return err == nil && !found.replaced
}

// moved reports whether the proxy has switched from the given cluster to the other one.
func (p *Proxy) moved(from *side) bool { return p.routing.Load().side != from }

// whileAt returns a context that is canceled when the proxy switches from the given cluster to the
// other cluster.
func (p *Proxy) whileAt(ctx context.Context, at *side) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for {
			now := p.routing.Load()
			if now.side != at {
				cancel()
				return
			}
			select {
			case <-now.over:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, cancel
}
