package whole

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"
)

// Link is the state of the path from one machine to another, in that direction only.
type Link struct {
	// Cut blocks all traffic on the link. The data is delivered once the link is repaired, as TCP
	// retransmission would do.
	Cut bool
	// If Only is set, Cut blocks just that kind of connection, and new connections can still be
	// opened.
	Only ConnKind
	// Delay is extra one-way latency, on top of the network's normal latency.
	Delay time.Duration
	// Dials decides what happens to new connections. It does not affect the open ones.
	Dials Dials
}

// Dials is the fate of the new connections on a link.
type Dials int

const (
	// DialsWork is the normal state.
	DialsWork Dials = iota
	// DialsFail fails each dial at once, as an unknown name or an expired certificate does.
	DialsFail
	// DialsHang blocks each dial, as a name server that does not respond does.
	DialsHang
)

// keepAliveTime is how long a connection is idle before Go's default TCP keep-alive probes it.
const keepAliveTime = 15 * time.Second

// cuts reports whether the link holds back the bytes of a kind of connection.
func (l Link) cuts(kind ConnKind) bool { return l.Cut && (l.Only == AllConns || l.Only == kind) }

// Network carries TCP connections between machines. Clients can reach every machine that has power.
type Network struct {
	// Bandwidth limits each direction of each connection between machines, in bytes per second. 0
	// means no limit. The test's own clients are never limited.
	Bandwidth int64
	// Transfers lists the bulk transfers so far.
	Transfers []*Transfer

	w *World
	// meanLatency is the mean of the random part of a healthy link's latency.
	meanLatency time.Duration
	links       map[[2]int]Link
	listeners   []*listener
	conns       []*conn
	dials       int
	// changed wakes the blocked dials when a link or a machine changes, so that they check again
	// whether they can connect.
	changed signal
}

func newNetwork(w *World, meanLatency time.Duration) *Network {
	return &Network{w: w, meanLatency: meanLatency, links: map[[2]int]Link{}}
}

func (n *Network) link(from, to *Machine) Link { return n.links[[2]int{from.Number, to.Number}] }

// Set changes the link from one machine to another.
func (n *Network) Set(from, to *Machine, l Link) {
	if n.link(from, to) == l {
		return
	}
	n.links[[2]int{from.Number, to.Number}] = l
	n.changed.raise()
	for _, c := range n.conns {
		if c.p.machine == to && c.other.p.machine == from {
			c.readable.raise()
		}
	}
}

// Reset resets all connections between two machines.
func (n *Network) Reset(a, b *Machine) {
	for _, c := range n.conns {
		if c.p.machine == a && c.other.p.machine == b {
			c.send(segment{end: syscall.ECONNRESET})
			c.other.send(segment{end: syscall.ECONNRESET})
		}
	}
}

// ResetEnds resets the connections of the given kind between m and peer, but only at m's end, as a
// firewall can. m sees the reset even if the link is cut, and peer is not notified.
func (n *Network) ResetEnds(m, peer *Machine, kind ConnKind) {
	for _, c := range n.conns {
		if c.p.machine == m && c.other.p.machine == peer && c.kind == kind {
			c.reset = true
			c.readable.raise()
			c.writable.raise()
		}
	}
}

// closeAll closes the listeners and connections of a machine whose process has ended.
func (n *Network) closeAll(m *Machine) { n.release(m, (*conn).abort) }

// forgetAll is like closeAll for a machine that has rebooted. It resets a connection only in
// response to a packet: a retransmission, new data or a keep-alive.
func (n *Network) forgetAll(m *Machine) {
	n.release(m, func(c *conn) {
		c.forgotten = true
		if c.unread > 0 {
			c.abort()
		} else {
			time.AfterFunc(keepAliveTime, c.abort)
		}
	})
}

// release closes a machine's listeners, and calls drop for its end of each connection.
func (n *Network) release(m *Machine, drop func(*conn)) {
	for _, l := range slices.Clone(n.listeners) {
		if l.p.machine == m {
			_ = l.Close()
		}
	}
	for _, c := range slices.Clone(n.conns) {
		if c.p.machine == m {
			drop(c)
		}
	}
	n.changed.raise()
}

func (n *Network) latency(from, to *Machine) time.Duration {
	return 50*time.Microsecond + time.Duration(n.w.rng.ExpFloat64()*float64(n.meanLatency)) + n.link(from, to).Delay
}

func (n *Network) listenerAt(at netip.AddrPort) *listener {
	if i := slices.IndexFunc(n.listeners, func(l *listener) bool { return l.at == at }); i >= 0 {
		return n.listeners[i]
	}
	return nil
}

func (n *Network) listen(address string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	p := n.w.current()
	p.gate()
	if n.listenerAt(at) != nil {
		return nil, syscall.EADDRINUSE
	}
	l := &listener{n: n, p: p, at: at}
	n.listeners = append(n.listeners, l)
	return l, nil
}

func (n *Network) dial(ctx context.Context, network, address string) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) { return nil, &net.OpError{Op: "dial", Net: network, Err: err} }
	at, err := netip.ParseAddrPort(address)
	number := int(at.Addr().As16()[15])
	if err != nil || number == 0 || number > len(n.w.Machines) {
		return fail(syscall.EHOSTUNREACH)
	}
	p := n.w.current()
	from, to := p.machine, n.w.Machines[number-1]
	new(signal).wait(rt.now()+int64(n.latency(from, to)+n.latency(to, from)), ctx.Done())
	if n.link(from, to).Dials == DialsFail {
		return fail(&net.DNSError{Err: "no such host", Name: to.Name, IsNotFound: true})
	}
	for ctx.Err() == nil && n.blocksDials(from, to) {
		n.changed.wait(never, ctx.Done())
	}
	if err := ctx.Err(); err != nil {
		return fail(err)
	}
	p.gate()
	l := n.listenerAt(at)
	if l == nil {
		return fail(syscall.ECONNREFUSED)
	}
	n.dials++
	source := &net.TCPAddr{IP: net.IPv4(127, 0, 0, byte(from.Number)), Port: 32768 + n.dials%28000}
	near := &conn{n: n, p: p, local: source, readBy: never, writeBy: never}
	far := &conn{n: n, p: l.p, local: l.Addr(), readBy: never, writeBy: never, other: near}
	near.other = far
	n.conns, l.waiting = append(n.conns, near, far), append(l.waiting, far)
	l.ready.raise()
	return near, nil
}

func (n *Network) blocksDials(from, to *Machine) bool {
	out := n.link(from, to)
	return to.off || out.Dials == DialsHang || out.cuts(AllConns) || n.link(to, from).cuts(AllConns)
}

type listener struct {
	n       *Network
	p       *process
	at      netip.AddrPort
	waiting []*conn
	closed  bool
	ready   signal
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	for l.p.gate(); !l.closed; l.p.gate() {
		if len(l.waiting) > 0 {
			c := l.waiting[0]
			l.waiting = l.waiting[1:]
			return c, nil
		}
		l.ready.wait(never, nil)
	}
	return nil, net.ErrClosed
}

// Close implements net.Listener.
func (l *listener) Close() error {
	l.closed = true
	l.n.listeners = slices.DeleteFunc(l.n.listeners, func(other *listener) bool { return other == l })
	for _, c := range l.waiting {
		c.abort()
	}
	l.ready.raise()
	return nil
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }
