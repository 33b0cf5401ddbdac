package peer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// After quickSearches attempts to find a relay, the target is probably down. The interval
	// between attempts is then multiplied by slowSearchFactor.
	quickSearches    = 8
	slowSearchFactor = 3
	// directProbes is how many consecutive probes must succeed before a relayed connection switches
	// back to the direct link. The switch fails the requests in flight, so it must not happen while
	// the link is still flapping.
	directProbes = 3
)

var errDirectAgain = errors.New("the direct link works again")

// relaySearch looks for a third member that can relay traffic to the target member, while a channel
// to the target has no connection. The search runs concurrently with the direct dials and never
// delays them. The final handshake through the relay, however, never overlaps a direct dial,
// because the target keeps only one connection per member and channel.
type relaySearch struct {
	found chan *relayedConn
	// stop ends the search and waits for it. It may be called again.
	stop func()
}

// searchRelay starts a search whose first attempt follows after the given delay.
func (o *outgoing) searchRelay(first time.Duration) *relaySearch {
	s := &relaySearch{found: make(chan *relayedConn, 1)}
	stop := o.background(func(ctx context.Context) {
		interval := o.m.cfg.relayAfter()
		for attempt, delay := 0, first; timeutil.Sleep(ctx, delay); attempt, delay = attempt+1, interval {
			if attempt == quickSearches {
				interval *= slowSearchFactor
			}
			if len(s.found) > 0 {
				continue
			}
			if t := o.tryRelay(ctx, attempt); t != nil {
				s.found <- t
				o.interruptDial()
			}
		}
	})
	s.stop = func() {
		stop()
		if t := s.take(); t != nil {
			t.close()
		}
	}
	return s
}

// take returns the relayed connection that the search has found, or nil if there is none yet.
func (s *relaySearch) take() *relayedConn {
	select {
	case t := <-s.found:
		return t
	default:
		return nil
	}
}

// background runs f in a goroutine. The returned function cancels f's context and waits for f to
// return.
func (o *outgoing) background(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(o.m.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

// tryRelay asks one other member to relay a connection to the target, and picks a different member
// in each attempt. It returns nil on failure.
func (o *outgoing) tryRelay(ctx context.Context, attempt int) *relayedConn {
	if refused := (*RefusedError)(nil); errors.As(o.link().err, &refused) && refused.Member == o.r.id {
		return nil // the link works
	}
	candidates := slices.DeleteFunc(slices.Sorted(maps.Keys(*o.m.remotes.Load())), func(member uint64) bool {
		_, healthy := o.m.healthyLink(member)
		return member == o.r.id || !healthy
	})
	if len(candidates) == 0 {
		return nil
	}
	t, err := o.m.openRelayed(ctx, candidates[attempt%len(candidates)], o.r.id)
	if err != nil {
		o.m.log.Debug("no relay to peer", zap.String("member", fmt.Sprintf("%016x", o.r.id)), zap.Error(err))
	}
	return t
}

// interruptDial ends a direct dial or a backoff, so that the next dial uses the relay.
func (o *outgoing) interruptDial() {
	o.mu.Lock()
	if o.mu.stop != nil {
		o.mu.stop(errRelayFound)
	}
	o.mu.Unlock()
	o.kickDial()
}

// awaitDirect probes the direct link to the member in the background while the connection is
// relayed. Once the direct link works again, it closes the relayed connection, so that the member
// is dialed directly. The returned function ends the probing.
func (o *outgoing) awaitDirect(via uint64) (stop func()) {
	o.m.log.Warn("cannot connect to peer directly; relaying through another member. Check the network between the two members",
		zap.String("member", fmt.Sprintf("%016x", o.r.id)), zap.String("relay", fmt.Sprintf("%016x", via)), zap.Stringer("channel", o.ch))
	return o.background(func(ctx context.Context) {
		for successes := 0; successes < directProbes; {
			if !timeutil.Sleep(ctx, o.m.cfg.relayAfter()/2) {
				return
			}
			successes++
			if !o.m.reachesDirectly(ctx, o.r.id) {
				successes = 0
			}
		}
		o.breakConn(errDirectAgain)
	})
}

// reachesDirectly reports whether a handshake with a member succeeds without a relay.
func (m *Mesh) reachesDirectly(ctx context.Context, member uint64) bool {
	conn, _, err := m.dialMesh(ctx, member, channelRelay, func(attempt) {})
	if err == nil {
		m.untrack(conn)
	}
	return err == nil
}
