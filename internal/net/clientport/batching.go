package clientport

import (
	"crypto/tls"
	"net"
	"sync/atomic"
	"time"
)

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
