package clientport

import (
	"crypto/tls"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// peekedConn is a connection that replays the bytes already read from it.
type peekedConn struct {
	net.Conn
	rest []byte
	buf  [64]byte
}

// peek reads at least the given number of bytes, and returns a connection that replays them.
func peek(conn net.Conn, least int) (*peekedConn, error) {
	c := &peekedConn{Conn: conn}
	n, err := io.ReadAtLeast(conn, c.buf[:], least)
	c.rest = c.buf[:n]
	return c, err
}

func (c *peekedConn) Read(b []byte) (int, error) {
	if len(c.rest) > 0 {
		n := copy(b, c.rest)
		c.rest = c.rest[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}

// Conns is a net.Listener that accepts the connections passed to Hand.
type Conns struct {
	addr  net.Addr
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

// NewConns returns a listener that reports addr as its address.
func NewConns(addr net.Addr) *Conns {
	return &Conns{addr: addr, conns: make(chan net.Conn), done: make(chan struct{})}
}

// Hand passes a connection to Accept. It returns false if the listener is closed.
func (c *Conns) Hand(conn net.Conn) bool {
	select {
	case c.conns <- conn:
		return true
	case <-c.done:
		return false
	}
}

// Accept implements net.Listener.
func (c *Conns) Accept() (net.Conn, error) {
	select {
	case conn := <-c.conns:
		return conn, nil
	case <-c.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (c *Conns) Close() error {
	c.once.Do(func() { close(c.done) })
	return nil
}

// Addr implements net.Listener.
func (c *Conns) Addr() net.Addr { return c.addr }

// batchInterval is the longest time for which BatchNextRead delays a read. All connections resume
// at multiples of it, so that they share one wakeup.
const batchInterval = 5 * time.Millisecond

// batchingConn is a client's socket, below TLS.
type batchingConn struct {
	net.Conn
	// drained means that the last read took all the data that had arrived.
	drained, batchNext atomic.Bool
}

// BatchNextRead lets requests accumulate for a few milliseconds before a connection from a Port is
// read again, unless data is already waiting. This saves wakeups and system calls.
func BatchNextRead(conn net.Conn) {
	switch c := conn.(type) {
	case *peekedConn:
		BatchNextRead(c.Conn)
	case *secureConn:
		BatchNextRead(c.Conn)
	case *tls.Conn:
		BatchNextRead(c.NetConn())
	case *batchingConn:
		c.batchNext.Store(true)
	}
}

func (c *batchingConn) Read(b []byte) (int, error) {
	if c.drained.Load() && c.batchNext.Swap(false) {
		<-time.After(batchInterval - time.Duration(time.Now().Nanosecond())%batchInterval)
	}
	n, err := c.Conn.Read(b)
	c.drained.Store(n < len(b))
	return n, err
}
