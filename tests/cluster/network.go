package cluster

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"
)

// Network injects faults into the traffic between members. Each member advertises the address of a
// TCP proxy as its peer URL, and listens on another port. The proxies need no privileges. Like TCP
// on a bad link, they delay data but never drop it, unless the whole connection is closed.
//
// A fault applies to one direction between two members, regardless of which member opened the
// connection. For example, Cut(0, 1) blocks everything that member 0 sends to member 1, both
// requests and responses.
type Network struct {
	cluster *Cluster

	mu struct {
		sync.Mutex
		proxies []*proxy // one for each member; a cluster may grow
		rules   map[direction]rule
		changed chan struct{} // closed and replaced when rules change
		conns   map[*proxiedConn]struct{}
		closed  bool
		rng     *rand.Rand // decides jitter and loss
	}
}

type direction struct{ from, to int }

// rule describes the faults of one direction of a link.
type rule struct {
	cut           bool
	delay, jitter time.Duration
	loss          float64
}

// retransmission is how long a lost packet delays the stream: Linux's minimum retransmission
// timeout.
const retransmission = 200 * time.Millisecond

func newNetwork(c *Cluster) *Network {
	n := &Network{cluster: c}
	n.mu.rng = rand.New(rand.NewPCG(1, 0))
	n.mu.rules = map[direction]rule{}
	n.mu.changed = make(chan struct{})
	n.mu.conns = map[*proxiedConn]struct{}{}
	return n
}

// Cut blocks one direction of the link between two members, until Heal is called. The arguments are
// the indexes of the sender and the receiver.
func (n *Network) Cut(from, to int) { n.change(from, to, func(r *rule) { r.cut = true }) }

// Isolate cuts a member off from all others, in both directions.
func (n *Network) Isolate(member int) {
	for other := range n.cluster.Members {
		if other != member {
			n.Cut(member, other)
			n.Cut(other, member)
		}
	}
}

// Delay delays one direction of a link by delay plus up to jitter. Bytes stay in order.
func (n *Network) Delay(from, to int, delay, jitter time.Duration) {
	n.change(from, to, func(r *rule) { r.delay, r.jitter = delay, jitter })
}

// DelayAll delays every link in both directions, so that a round trip takes twice the delay.
func (n *Network) DelayAll(delay time.Duration) {
	for from := range n.cluster.Members {
		for to := range n.cluster.Members {
			n.Delay(from, to, delay, 0)
		}
	}
}

// Lose simulates packet loss in one direction of a link. It delays the given fraction of the data
// as if that data had been lost and retransmitted.
func (n *Network) Lose(from, to int, share float64) {
	n.change(from, to, func(r *rule) { r.loss = share })
}

// Heal removes all faults. Delayed data is delivered.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.mu.rules)
	close(n.mu.changed)
	n.mu.changed = make(chan struct{})
}

// Reset closes all connections between members. Delayed data is lost.
func (n *Network) Reset() {
	n.mu.Lock()
	conns := slices.Collect(maps.Keys(n.mu.conns))
	n.mu.Unlock()
	for _, c := range conns {
		c.close()
	}
}

func (n *Network) change(from, to int, fn func(*rule)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	d := direction{from, to}
	r := n.mu.rules[d]
	fn(&r)
	n.mu.rules[d] = r
	close(n.mu.changed)
	n.mu.changed = make(chan struct{})
}

func (n *Network) rule(d direction) (rule, <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.rules[d], n.mu.changed
}

// arrival returns the time at which data sent now should be delivered, unless the link is cut.
func (n *Network) arrival(d direction) time.Time {
	n.mu.Lock()
	defer n.mu.Unlock()
	r := n.mu.rules[d]
	at := time.Now().Add(r.delay)
	if r.jitter > 0 {
		at = at.Add(time.Duration(n.mu.rng.Int64N(int64(r.jitter))))
	}
	if r.loss > 0 && n.mu.rng.Float64() < r.loss {
		at = at.Add(retransmission)
	}
	return at
}

func (n *Network) close() {
	n.mu.Lock()
	n.mu.closed = true
	proxies := n.mu.proxies
	n.mu.Unlock()
	for _, p := range proxies {
		p.listener.Close()
	}
	n.Reset()
}

// listen starts a member's proxy. The argument front is the address on which the proxy listens, and
// behind is the member's real address, to which the proxy forwards.
func (n *Network) listen(m *Member, front, behind string) error {
	l, err := net.Listen("tcp", front)
	if err != nil {
		return fmt.Errorf("opening the network in front of member %d: %w", m.Index, err)
	}
	p := &proxy{network: n, member: m, listener: l, behind: behind}
	n.mu.Lock()
	n.mu.proxies = append(n.mu.proxies, p)
	n.mu.Unlock()
	go p.serve()
	return nil
}

// proxy accepts the connections to one member.
type proxy struct {
	network  *Network
	member   *Member
	listener net.Listener
	behind   string
}

func (p *proxy) serve() {
	for {
		in, err := p.listener.Accept()
		if err != nil {
			return
		}
		go p.connect(in)
	}
}

func (p *proxy) connect(in net.Conn) {
	from, ok := p.network.caller(in)
	if !ok {
		in.Close()
		return
	}
	out, err := net.DialTimeout("tcp", p.behind, time.Second)
	if err != nil {
		in.Close()
		return
	}
	c := &proxiedConn{network: p.network, in: in, out: out, done: make(chan struct{})}
	n := p.network
	n.mu.Lock()
	if n.mu.closed {
		n.mu.Unlock()
		in.Close()
		out.Close()
		return
	}
	n.mu.conns[c] = struct{}{}
	n.mu.Unlock()
	go c.pump(in, out, direction{from, p.member.Index})
	go c.pump(out, in, direction{p.member.Index, from})
}

// caller identifies the member that opened a connection, by finding the process that owns the
// remote socket.
func (n *Network) caller(conn net.Conn) (member int, ok bool) {
	far, near := conn.RemoteAddr().(*net.TCPAddr), conn.LocalAddr().(*net.TCPAddr)
	inode, err := socketInode(far.Port, near.Port)
	if err != nil {
		return 0, false
	}
	n.mu.Lock()
	proxies := n.mu.proxies
	n.mu.Unlock()
	for _, p := range proxies {
		if p.member.Running() && holdsSocket(p.member.Pid(), inode) {
			return p.member.Index, true
		}
	}
	return 0, false
}

// proxiedConn is one connection between two members.
type proxiedConn struct {
	network *Network
	in, out net.Conn
	once    sync.Once
	done    chan struct{}
}

func (c *proxiedConn) close() {
	c.once.Do(func() {
		close(c.done)
		c.in.Close()
		c.out.Close()
		c.network.mu.Lock()
		delete(c.network.mu.conns, c)
		c.network.mu.Unlock()
	})
}

// chunk holds the bytes of one read from a proxied connection, and the time at which they should be
// delivered.
type chunk struct {
	bytes []byte
	at    time.Time
}

// pump copies one direction's bytes in order. The queue bounds the data in flight, like the buffers
// of a real link.
func (c *proxiedConn) pump(from, to net.Conn, d direction) {
	defer c.close()
	queue := make(chan chunk, 256)
	go func() {
		defer close(queue)
		for {
			b := make([]byte, 16<<10)
			k, err := from.Read(b)
			if err != nil {
				return
			}
			select {
			case queue <- chunk{b[:k], c.network.arrival(d)}:
			case <-c.done:
				return
			}
		}
	}()
	for p := range queue {
		if !c.waitUntilDue(p.at, d) {
			return
		}
		if _, err := to.Write(p.bytes); err != nil {
			return
		}
	}
}

// waitUntilDue waits until the given time has passed and the link is not cut. It returns false if
// the connection closes first.
func (c *proxiedConn) waitUntilDue(at time.Time, d direction) bool {
	for {
		r, changed := c.network.rule(d)
		wait := time.Until(at)
		if !r.cut && wait <= 0 {
			return true
		}
		if r.cut {
			select {
			case <-changed:
			case <-c.done:
				return false
			}
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-changed:
		case <-c.done:
			timer.Stop()
			return false
		}
		timer.Stop()
	}
}
