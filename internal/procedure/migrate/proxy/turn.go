package proxy

import (
	"context"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/tick"
)

const (
	// checkInterval is how often the proxy checks whether its side is fenced.
	checkInterval = 200 * time.Millisecond
	checkTimeout  = 2 * time.Second
	// checkValidity is how long a check that found no fence is trusted. It is less than
	// fence.Notice.
	checkValidity = 700 * time.Millisecond
)

// routing is the immutable state that says where requests go.
type routing struct {
	side *side
	// paused makes requests wait.
	paused bool
	// over is closed when the routing is replaced.
	over chan struct{}
}

// setRouting replaces old, unless another goroutine already has.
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

// turn checks periodically where requests belong, until ctx ends.
func (p *Proxy) turn(ctx context.Context) {
	silent := false
	for range tick.Every(ctx, checkInterval) {
		err := p.lookAfter(ctx, time.Now())
		if err != nil && !silent && ctx.Err() == nil {
			p.log.Warn("cannot determine whether a cluster is fenced", zap.String("side", p.routing.Load().side.name), zap.Error(err))
		}
		silent = err != nil
	}
}

// lookAfter runs a check, unless another goroutine has run one since a time.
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

// looked records a check that found no fence.
type looked struct {
	began time.Time
	at    *routing
}

// lookOnce checks the current side. If that is fenced, it pauses requests, and switches to the
// other side as soon as that accepts writes.
//
// A side whose fence was lifted may have been abandoned, in which case it is reserved. That cannot
// go unnoticed between consecutive checks, because the fence lasts longer than their interval.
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

// certain reports whether the last check is recent enough to rule out a cutover.
func (p *Proxy) certain() bool {
	last := p.looked.Load()
	return p.to == nil || last != nil && time.Since(last.began) < checkValidity && last.at == p.routing.Load()
}

// confirm waits until requests may be forwarded and a recent check confirms the side.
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
		// A check that began after the request arrived is valid, however long it took.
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

// refused handles a request that failed with ErrCorrupt, and reports whether to resend it. It does
// so if a fence caused the error.
func (p *Proxy) refused(ctx context.Context, by *routing) bool {
	found, err := by.side.look(ctx, true)
	if err != nil || found.corrupt && !found.fenced {
		return false
	}
	if found.fenced && !by.paused {
		p.setRouting(by, by.side, true)
	}
	return true
}

// moved reports whether the proxy has switched away from a side.
func (p *Proxy) moved(from *side) bool { return p.routing.Load().side != from }

// whileAt returns a context that ends when the proxy switches away from a side.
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
