package proxy

import (
	"context"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// lookInterval is how often the proxy asks whether its side is fenced.
	lookInterval = 200 * time.Millisecond
	lookTimeout  = 2 * time.Second
	// certainty is how long a look that found no fence counts. It is less than fence.Notice.
	certainty = 700 * time.Millisecond
)

// standing is where requests go. It is not changed; another one takes its place.
type standing struct {
	side *side
	// paused: requests wait.
	paused bool
	// over is closed when another standing has taken the place.
	over chan struct{}
}

// stand puts another standing in the place of one, unless somebody else has.
func (p *Proxy) stand(old *standing, to *side, paused bool) {
	next := &standing{side: to, paused: paused, over: make(chan struct{})}
	if !p.standing.CompareAndSwap(old, next) {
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

// turn keeps looking where requests belong, until ctx ends.
func (p *Proxy) turn(ctx context.Context) {
	ticker := time.NewTicker(lookInterval)
	defer ticker.Stop()
	silent := false
	for {
		err := p.lookAfter(ctx, time.Now())
		if err != nil && !silent && ctx.Err() == nil {
			p.log.Warn("cannot determine whether a cluster is fenced", zap.String("side", p.standing.Load().side.name), zap.Error(err))
		}
		silent = err != nil
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// lookAfter looks, unless somebody else has since a time. One looks at a time.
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

// looked is a look that found no fence.
type looked struct {
	began time.Time
	at    *standing
}

// lookOnce looks at the side that requests go to and, if it is fenced, at the other one.
//
// A side whose fence was lifted may still be one that was left: then it is reserved for a tool.
// That cannot have happened unseen while one look follows the other, as the fence stood for longer.
func (p *Proxy) lookOnce(ctx context.Context) error {
	now := p.standing.Load()
	began := time.Now()
	found, err := now.side.look(ctx, !p.certain())
	if err != nil {
		return err
	}
	if !found.fenced {
		if now.paused {
			p.stand(now, now.side, false)
		}
		p.looked.Store(&looked{began, p.standing.Load()})
		return nil
	}
	if !now.paused {
		p.stand(now, now.side, true)
		now = p.standing.Load()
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
	p.stand(now, other, false)
	return nil
}

func (p *Proxy) other(than *side) *side {
	if than == p.from {
		return p.to
	}
	return p.from
}

// certain tells whether a request that begins here cannot meet a side that was handed over.
func (p *Proxy) certain() bool {
	last := p.looked.Load()
	return p.to == nil || last != nil && time.Since(last.began) < certainty && last.at == p.standing.Load()
}

// confirm waits until requests may go somewhere, and it is certain where: by the looks that were
// taken anyway, or by another one.
func (p *Proxy) confirm(ctx context.Context) (*standing, error) {
	arrived := time.Now()
	for {
		now, err := p.open(ctx)
		if err != nil || p.certain() {
			return now, err
		}
		if err := p.lookAfter(ctx, arrived); err != nil {
			return nil, status.Errorf(codes.Unavailable, "kvd proxy: cannot determine whether the cutover has happened: %v", err)
		}
		// A slow look is as good: it began after the request arrived.
		if last := p.looked.Load(); last != nil && last.began.After(arrived) && last.at == now {
			return now, nil
		}
	}
}

// open waits until requests may go somewhere.
func (p *Proxy) open(ctx context.Context) (*standing, error) {
	for {
		now := p.standing.Load()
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

// refused finds out what a refusal with the alarm CORRUPT means. It tells whether the request is to
// be sent again.
func (p *Proxy) refused(ctx context.Context, by *standing) bool {
	found, err := by.side.look(ctx, true)
	if err != nil || found.corrupt && !found.fenced {
		return false
	}
	if found.fenced && !by.paused {
		p.stand(by, by.side, true)
	}
	return true
}

// moved tells whether requests go to another side than they did.
func (p *Proxy) moved(from *side) bool { return p.standing.Load().side != from }

// whileAt is a context that ends when requests go to another side.
func (p *Proxy) whileAt(ctx context.Context, at *side) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		for {
			now := p.standing.Load()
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
