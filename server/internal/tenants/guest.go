package tenants

import (
	"net"
	"sync"
)

// guests are the connections of clients at one seat.
type guests struct {
	mu sync.Mutex
	// doorVersion is that of the record under which all of them were let in.
	doorVersion uint64
	open        map[*guest]struct{}
	refused     uint64
}

// guest is a connection that counts while it is open.
type guest struct {
	net.Conn
	of *guests
}

// Close implements net.Conn.
func (g *guest) Close() error {
	g.of.mu.Lock()
	delete(g.of.open, g)
	g.of.mu.Unlock()
	return g.Conn.Close()
}

// admission is what becomes of a connection.
type admission uint8

const (
	admitted admission = iota
	// outdated: it was let in under another record than the seat has.
	outdated
	crowded
)

// admit counts a connection, of which there may be most; 0 is any number.
func (g *guests) admit(conn net.Conn, doorVersion, most uint64) (net.Conn, admission) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case doorVersion != g.doorVersion:
		return nil, outdated
	case most != 0 && uint64(len(g.open)) >= most:
		g.refused++
		return nil, crowded
	case g.open == nil:
		g.open = map[*guest]struct{}{}
	}
	one := &guest{conn, g}
	g.open[one] = struct{}{}
	return one, admitted
}

// admitUnder ends all connections unless they were let in under that version.
func (g *guests) admitUnder(doorVersion uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.doorVersion != doorVersion {
		g.doorVersion = doorVersion
		g.endLocked()
	}
}

func (g *guests) endAll() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.endLocked()
}

func (g *guests) endLocked() {
	for one := range g.open {
		go one.Conn.Close() // TLS says farewell, which may have to wait
	}
	clear(g.open)
}

func (g *guests) none() bool {
	open, _ := g.count()
	return open == 0
}

func (g *guests) count() (open, refused uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return uint64(len(g.open)), g.refused
}
