package peer

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

// A gRPC server does not identify itself, and gRPC needs 20 seconds to notice a dead machine. The
// gRPC connection to a member therefore follows the connections for frames:
//
//   - It is dialed only along a route on which a handshake has identified the member. It needs no
//     lookup, and never tries another address or relay.
//   - It is closed as soon as no channel has that route. That happens when the member is found to
//     be down, restarts, moves, or is reached through another relay.

// redialGrace is how long gRPC calls wait for a lost connection to be established again.
const redialGrace = 5 * minBackoff

// route is a way to one process of a member. The zero value means that there is none.
type route struct {
	url string
	// ip is the address of the URL's host name. It is invalid if the URL needs no lookup or the
	// route is relayed.
	ip netip.Addr
	// via is the member that relays, or 0 if the route is direct.
	via uint64
	// incarnation identifies the member's process, and changes each time the member restarts.
	incarnation uint64
}

func (r route) known() bool { return r.url != "" }

// follower holds the gRPC connections to and from one member. It stores the raw connections below
// TLS, whose Close never blocks.
type follower struct {
	sync.Mutex
	out, in net.Conn
	// along is the route of out.
	along route
	// changed is closed when a channel's route changes or its dial fails. It is nil unless a
	// gRPC dial waits.
	changed chan struct{}
}

// nextChange returns a channel that the next call of routesChanged closes.
func (f *follower) nextChange() <-chan struct{} {
	f.Lock()
	defer f.Unlock()
	if f.changed == nil {
		f.changed = make(chan struct{})
	}
	return f.changed
}

// accepted records the connection on which the member makes its gRPC calls.
func (f *follower) accepted(conn net.Conn) {
	f.Lock()
	defer f.Unlock()
	f.in = belowTLS(conn)
}

// routesChanged closes the gRPC connection to the member if no channel has its route any more, and
// wakes a gRPC dial that waits for a route.
func (r *remote) routesChanged() {
	f := &r.follower
	f.Lock()
	defer f.Unlock()
	if f.changed != nil {
		close(f.changed)
		f.changed = nil
	}
	for _, o := range r.out {
		if o.link().route == f.along {
			return
		}
	}
	if f.out != nil {
		_ = f.out.Close()
		f.out = nil
	}
}

// incomingEnded closes the gRPC connection from the member if no channel is connected from it.
func (r *remote) incomingEnded() {
	f := &r.follower
	f.Lock()
	defer f.Unlock()
	for ch := range r.in {
		if r.in[ch].connected() {
			return
		}
	}
	if f.in != nil {
		_ = f.in.Close()
		f.in = nil
	}
}

// route returns the route of the channel that was connected last, or else that of a channel that
// the member does not serve yet.
func (r *remote) route() route {
	var best link
	for _, o := range r.out {
		if l := o.link(); l.known() && !best.up || l.up && l.since.After(best.since) {
			best = l
		}
	}
	return best.route
}

// awaitRoute returns a route to a member, and has the member dialed if there is none. If failFast
// is set, it returns an error as soon as the member is known to be unreachable.
func (m *Mesh) awaitRoute(ctx context.Context, r *remote, failFast bool) (route, error) {
	o := r.out[ChannelRequest]
	for {
		changed := r.follower.nextChange()
		if at := r.route(); at.known() {
			return at, nil
		}
		if len(m.cfg.Addresses(r.id)) == 0 {
			return route{}, errNoAddress
		}
		_, _ = o.connected() // only starts the dial
		var giveUp <-chan time.Time
		if l := o.link(); failFast && l.failed && !l.known() {
			left := redialGrace - time.Since(l.since)
			if l.dialFailed || left <= 0 {
				return route{}, fmt.Errorf("member %016x is not connected: %w", r.id, l.err)
			}
			giveUp = time.After(left)
		}
		select {
		case <-changed:
		case <-giveUp:
		case <-ctx.Done():
			return route{}, fmt.Errorf("member %016x is not connected: %w", r.id, o.waitError(ctx))
		}
	}
}

// dialBulk opens a connection for gRPC along the member's route, TLS included. failFast is as for
// awaitRoute.
func (m *Mesh) dialBulk(ctx context.Context, r *remote, failFast bool) (net.Conn, error) {
	at, err := m.awaitRoute(ctx, r, failFast)
	if err != nil {
		return nil, err
	}
	conn, err := m.dialAlong(ctx, at, r.id)
	if err != nil {
		return nil, err
	}
	r.follower.Lock()
	r.follower.out, r.follower.along = belowTLS(conn), at
	r.follower.Unlock()
	r.routesChanged() // the route may have ended during the dial
	return conn, nil
}

func (m *Mesh) dialAlong(ctx context.Context, at route, to uint64) (net.Conn, error) {
	if at.via == 0 {
		return m.dialDirect(ctx, at)
	}
	t, err := m.openRelayed(ctx, at.via, to)
	if err != nil {
		return nil, err
	}
	return t.secure(ctx, m.cfg.ClientTLS)
}
