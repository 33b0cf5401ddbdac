package descriptors

import (
	"net"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/base/monotime"
)

// monitored holds the connections to the metrics and health ports. Scrapers keep idle connections
// open, so a few of them could block every probe. A new connection therefore evicts the longest
// idle one.
type monitored struct {
	mu   sync.Mutex
	open map[*monitor]struct{}
}

func (m *monitored) add(conn net.Conn) net.Conn {
	c := &monitor{Conn: conn, all: m}
	c.last.Store(monotime.Now())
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
		if !c.asked.Load() && (oldest == nil || c.last.Load() < oldest.last.Load()) {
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
	last  atomic.Int64
	asked atomic.Bool
}

func (c *monitor) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.last.Store(monotime.Now())
		c.asked.Store(true)
	}
	return n, err
}

func (c *monitor) Write(b []byte) (int, error) {
	c.last.Store(monotime.Now())
	c.asked.Store(false)
	return c.Conn.Write(b)
}

// Close implements net.Conn.
func (c *monitor) Close() error {
	c.all.mu.Lock()
	delete(c.all.open, c)
	c.all.mu.Unlock()
	return c.Conn.Close()
}
