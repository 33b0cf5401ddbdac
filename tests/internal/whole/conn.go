package whole

import (
	"bytes"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/multiraft/peer"
)

const (
	// maxInFlight is the number of unread bytes at which a writer blocks.
	maxInFlight = 4 << 20
	// never is a virtual time that is not reached.
	never = int64(1) << 62
)

// ConnKind classifies a simulated connection by its traffic: Raft messages, requests between
// members, or anything else.
type ConnKind int

// These are the kinds of connections. A connection that goes through a relay member counts as
// OtherConns.
const (
	AllConns ConnKind = iota
	RaftConns
	RequestConns
	OtherConns
)

// kindOf classifies a connection by its first bytes. See the handshake in multiraft/peer.
func kindOf(hello []byte) ConnKind {
	const channelAt = 12
	if len(hello) > channelAt && bytes.HasPrefix(hello, []byte("KVDmesh\x01")) {
		switch peer.Channel(hello[channelAt]) {
		case peer.ChannelRaft:
			return RaftConns
		case peer.ChannelRequest:
			return RequestConns
		}
	}
	return OtherConns
}

// signal is a broadcast notification: raise wakes all goroutines that are blocked in wait.
type signal struct{ c chan struct{} }

func (s *signal) raise() {
	if s.c != nil {
		close(s.c)
		s.c = nil
	}
}

// wait blocks until the signal is raised, the given virtual time is reached, or the channel done is
// closed.
func (s *signal) wait(until int64, done <-chan struct{}) {
	if s.c == nil {
		s.c = make(chan struct{})
	}
	var due <-chan time.Time
	if until != never {
		t := time.NewTimer(time.Duration(until - rt.now()))
		defer t.Stop()
		due = t.C
	}
	select {
	case <-s.c:
	case <-due:
	case <-done:
	}
}

// alarm wakes the goroutine that is blocked reading a connection. It is an optimized alternative to
// the [signal] type, because reads are the most frequent wait in a simulation. It allocates
// nothing, and it wakes the reader only when data arrives, not already when the data is sent.
type alarm struct {
	raised chan struct{}
	timer  *time.Timer
	// due is the virtual time at which the timer fires. It is 0 if no reader is waiting.
	due int64
}

func (a *alarm) raise() {
	if a.due != 0 {
		a.due = 0
		a.raised <- struct{}{}
	}
}

// raiseAt wakes the waiting reader no later than at the given virtual time.
func (a *alarm) raiseAt(due int64) {
	if due < a.due {
		a.due = due
		a.timer.Reset(time.Duration(due - rt.now()))
	}
}

// wait blocks until the alarm is raised or the given virtual time is reached. Only one goroutine
// may wait at a time.
func (a *alarm) wait(until int64) {
	if a.timer == nil {
		a.raised, a.timer = make(chan struct{}, 1), time.NewTimer(time.Hour)
	}
	a.due = never
	a.raiseAt(until)
	select {
	case <-a.raised:
		a.timer.Stop()
	case <-a.timer.C:
		if a.due == 0 {
			<-a.raised
		}
		a.due = 0
	}
}

// segment is data in flight, or the end of the stream.
type segment struct {
	due  int64
	data []byte
	end  error
}

// conn is one end of a connection.
type conn struct {
	n     *Network
	p     *process
	other *conn
	local net.Addr
	// kind is the connection's type of traffic, which is detected from the first write.
	kind ConnKind
	// reset is set when [Network.ResetEnds] has reset this end. Reads and writes then fail.
	reset bool
	// forgotten is set when this end's machine has rebooted. The next data resets the connection.
	forgotten bool
	// in holds the data that the other end has sent and this end has not read yet. unread is its
	// size in bytes.
	in     []segment
	unread int
	// drainedAt is the virtual time at which the last byte written to this end leaves the machine.
	drainedAt int64
	// transfer is the latest bulk transfer from this end, or nil.
	transfer *Transfer
	// closed is set once this end has been closed. broken is set once this end has read the end of
	// the stream.
	closed, broken  bool
	readBy, writeBy int64
	readable        alarm
	writable        signal
}

func (c *conn) send(s segment) {
	to := c.other
	s.due = max(rt.now(), c.drainedAt) + int64(c.n.latency(c.p.machine, to.p.machine))
	to.in, to.unread = append(to.in, s), to.unread+len(s.data)
	if len(to.in) == 1 {
		to.readable.raiseAt(s.due)
	}
}

// Read implements net.Conn.
func (c *conn) Read(b []byte) (int, error) {
	for {
		c.p.gate()
		now, until := rt.now(), c.readBy
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case c.reset:
			return 0, syscall.ECONNRESET
		case now >= c.readBy:
			return 0, os.ErrDeadlineExceeded
		case len(b) == 0:
			return 0, nil
		case len(c.in) == 0 || c.n.link(c.other.p.machine, c.p.machine).cuts(c.kind):
		case c.in[0].due > now:
			until = min(until, c.in[0].due)
		case c.in[0].end != nil:
			c.broken = true
			c.writable.raise()
			return 0, c.in[0].end
		default:
			return c.take(b, now), nil
		}
		c.readable.wait(until)
	}
}

// take moves the data that has arrived into b.
func (c *conn) take(b []byte, now int64) (n int) {
	for n < len(b) && len(c.in) > 0 && c.in[0].due <= now && c.in[0].end == nil {
		s := &c.in[0]
		copied := copy(b[n:], s.data)
		if s.data, n = s.data[copied:], n+copied; len(s.data) == 0 {
			c.in = c.in[1:]
		}
	}
	c.unread -= n
	c.other.writable.raise()
	return n
}

// Write implements net.Conn.
func (c *conn) Write(b []byte) (int, error) {
	if c.kind == AllConns {
		c.kind = kindOf(b)
		c.other.kind = c.kind
	}
	if c.kind == RequestConns {
		c.p.reach(Request)
	}
	if c.other.p.id != 0 {
		c.p.reach(Send)
	}
	for {
		c.p.gate()
		until := c.writeBy
		switch {
		case c.closed:
			return 0, net.ErrClosed
		case c.broken, c.reset:
			return 0, syscall.EPIPE
		case rt.now() >= c.writeBy:
			return 0, os.ErrDeadlineExceeded
		case len(b) == 0:
			return 0, nil
		case rt.now() < c.writableAt():
			until = min(until, c.writableAt())
		case c.other.unread < maxInFlight:
			c.n.w.trace(c.p, b)
			c.transmit(bytes.Clone(b))
			if c.other.forgotten {
				c.other.abort()
			}
			return len(b), nil
		}
		c.writable.wait(until, nil)
	}
}

// Close implements net.Conn.
func (c *conn) Close() error {
	c.p.gate()
	return c.end(io.EOF)
}

// abort closes this end and resets the other end.
func (c *conn) abort() { _ = c.end(syscall.ECONNRESET) }

func (c *conn) end(how error) error {
	if c.closed {
		return net.ErrClosed
	}
	c.closed = true
	c.n.conns = slices.DeleteFunc(c.n.conns, func(other *conn) bool { return other == c })
	c.send(segment{end: how})
	c.readable.raise()
	c.writable.raise()
	return nil
}

func virtualDeadline(t time.Time) int64 {
	if t.IsZero() {
		return never
	}
	return rt.now() + min(int64(time.Until(t)), never-rt.now())
}

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.readBy = virtualDeadline(t)
	c.readable.raise()
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.writeBy = virtualDeadline(t)
	c.writable.raise()
	return nil
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.other.local }
