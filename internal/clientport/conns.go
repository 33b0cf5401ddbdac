package clientport

import (
	"io"
	"net"
	"sync"
)

// begunConn is a connection whose first bytes were read already.
type begunConn struct {
	net.Conn
	rest []byte
	buf  [64]byte
}

// begin reads at least so many bytes of a connection and keeps them for its reader.
func begin(conn net.Conn, least int) (*begunConn, error) {
	c := &begunConn{Conn: conn}
	n, err := io.ReadAtLeast(conn, c.buf[:], least)
	c.rest = c.buf[:n]
	return c, err
}

func (c *begunConn) Read(b []byte) (int, error) {
	if len(c.rest) > 0 {
		n := copy(b, c.rest)
		c.rest = c.rest[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}

// Conns is a listener whose connections are handed to it.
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
