package clientport

import (
	"io"
	"net"
	"sync"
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
