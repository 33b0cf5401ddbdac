package descriptors

import (
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Clients returns a listener that rejects connections once their file descriptor budget is used up.
func (b *Budget) Clients(l net.Listener) net.Listener {
	return &listener{Listener: l, b: b, share: &b.clients, most: func() int { return max(b.maxClients(0), minClients) }, who: "a client"}
}

// Monitors is like Clients, but for a port that serves only metrics and health checks. These ports
// have their own connection limit. At that limit, a new connection evicts an idle one.
func (b *Budget) Monitors(l net.Listener) net.Listener {
	return &listener{Listener: l, b: b, share: &b.monitors, most: func() int { return monitors }, who: "monitoring", idle: &b.monitored}
}

// Peer reports whether the peer port may accept another connection, given the number that are open.
func (b *Budget) Peer(open int) bool {
	if open < link*b.cfg.Others()+extraPeers && b.refill() {
		return true
	}
	b.logRejection(&b.peers, "another member", open)
	return false
}

type listener struct {
	net.Listener
	b     *Budget
	share *share
	most  func() int
	who   string
	// idle tracks the open connections, so that an idle one can be closed to make room for a new
	// one. It is nil if this listener never does that.
	idle *monitored
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		switch {
		case err == nil && l.admit():
			return l.track(conn), nil
		case err == nil:
			// Over budget: close the connection at once, so that the client can try another member.
			l.logRejection()
			_ = conn.Close()
			continue
		case !isOutOfDescriptors(err):
			return nil, err
		case !l.b.releaseSpare():
			time.Sleep(pollInterval)
		}
		l.logRejection()
	}
}

func (l *listener) logRejection() { l.b.logRejection(&l.share.refuse, l.who, int(l.share.open.Load())) }

func (l *listener) admit() bool {
	for {
		if l.share.open.Add(1) <= int64(l.most()) && l.b.refill() {
			return true
		}
		l.share.open.Add(-1)
		if l.idle == nil || !l.idle.evictIdle() {
			return false
		}
	}
}

func (l *listener) track(conn net.Conn) net.Conn {
	conn = &counted{Conn: conn, open: l.share}
	if l.idle != nil {
		conn = l.idle.add(conn)
	}
	return conn
}

// logRejection logs rejected connections, with a rate limit.
func (b *Budget) logRejection(refused *notice, who string, open int) {
	if n, ok := refused.due(); ok {
		b.cfg.Logger.Warn("rejected a connection from "+who+" because no file descriptors are left: "+advice,
			zap.Int("connections", open), zap.Int("limit", b.cfg.Limit), zap.Uint64("turned-away", n))
	}
}

// counted is a connection that counts against its budget until it is closed.
type counted struct {
	net.Conn
	open *share
	once sync.Once
}

// Close implements net.Conn.
func (c *counted) Close() error {
	err := c.Conn.Close()
	c.once.Do(func() { c.open.open.Add(-1) })
	return err
}

// monitored holds the connections to the metrics and health ports. Scrapers keep idle connections
// open, so a few of them could block every probe. A new connection therefore evicts the longest
// idle one.
type monitored struct {
	mu   sync.Mutex
	open map[*monitor]struct{}
}

func (m *monitored) add(conn net.Conn) net.Conn {
	c := &monitor{Conn: conn, all: m}
	c.last.Store(timeutil.MonoNow())
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open == nil {
		m.open = map[*monitor]struct{}{}
	}
	m.open[c] = struct{}{}
	return c
}

// evictIdle closes the longest idle connection. It returns false if there is none.
func (m *monitored) evictIdle() bool {
	m.mu.Lock()
	var oldest *monitor
	for c := range m.open {
		if !c.pending.Load() && (oldest == nil || c.last.Load() < oldest.last.Load()) {
			oldest = c
		}
	}
	m.mu.Unlock()
	if oldest == nil {
		return false
	}
	// If the client still needs the connection, it will reconnect.
	_ = oldest.Close()
	return true
}

// monitor is a connection to a metrics port that tracks its own activity.
type monitor struct {
	net.Conn
	all *monitored
	// last is the time of the last read or write. asked is set while a request awaits its response.
	last    atomic.Int64
	pending atomic.Bool
}

func (c *monitor) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.last.Store(timeutil.MonoNow())
		c.pending.Store(true)
	}
	return n, err
}

func (c *monitor) Write(b []byte) (int, error) {
	c.last.Store(timeutil.MonoNow())
	c.pending.Store(false)
	return c.Conn.Write(b)
}

// Close implements net.Conn.
func (c *monitor) Close() error {
	c.all.mu.Lock()
	delete(c.all.open, c)
	c.all.mu.Unlock()
	return c.Conn.Close()
}
