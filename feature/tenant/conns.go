package tenant

import (
	"net"
	"sync"
)

// clientConns tracks the client connections of one tenant member.
type clientConns struct {
	mu sync.Mutex
	// doorVersion is the version of the tenant's access settings (name, state, port and CA) under
	// which all open connections were admitted.
	doorVersion uint64
	open        map[*clientConn]struct{}
	refused     uint64
}

// clientConn is a connection that is counted while it is open. It passes no data while allowed
// returns false.
type clientConn struct {
	net.Conn
	of      *clientConns
	allowed func() bool
}

// Read implements net.Conn.
func (g *clientConn) Read(b []byte) (int, error) {
	n, err := g.Conn.Read(b)
	if !g.allowed() {
		_ = g.Close()
		return 0, net.ErrClosed
	}
	return n, err
}

// Write implements net.Conn.
func (g *clientConn) Write(b []byte) (int, error) {
	if !g.allowed() {
		_ = g.Close()
		return 0, net.ErrClosed
	}
	return g.Conn.Write(b)
}

// Close implements net.Conn.
func (g *clientConn) Close() error {
	g.of.mu.Lock()
	delete(g.of.open, g)
	g.of.mu.Unlock()
	return g.Conn.Close()
}

// admission says whether clientConns.admit accepted a connection, and if not, why.
type admission uint8

const (
	admitted admission = iota
	// outdated means that the connection was authenticated under another version of the access
	// settings.
	outdated
	overLimit
)

// admit registers a new client connection. It rejects the connection if the tenant's access
// settings have changed since doorVersion, or if limit connections are already open. A limit of 0
// means no limit.
func (g *clientConns) admit(conn net.Conn, doorVersion, limit uint64, allowed func() bool) (net.Conn, admission) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case doorVersion != g.doorVersion:
		return nil, outdated
	case limit != 0 && uint64(len(g.open)) >= limit:
		g.refused++
		return nil, overLimit
	case g.open == nil:
		g.open = map[*clientConn]struct{}{}
	}
	one := &clientConn{conn, g, allowed}
	g.open[one] = struct{}{}
	return one, admitted
}

// admitUnder sets the current version of the tenant's access settings (name, state, port and CA).
// If the version has changed, it closes all open connections, because they were admitted under the
// old settings.
func (g *clientConns) admitUnder(doorVersion uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.doorVersion != doorVersion {
		g.doorVersion = doorVersion
		g.endLocked()
	}
}

// endForbidden closes the connections that are no longer allowed, even if they are idle.
func (g *clientConns) endForbidden() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for one := range g.open {
		if !one.allowed() {
			go one.Close() // see endLocked
		}
	}
}

func (g *clientConns) endAll() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.endLocked()
}

func (g *clientConns) endLocked() {
	for one := range g.open {
		go one.Conn.Close() // in a goroutine, because closing a TLS connection writes to it and may block
	}
	clear(g.open)
}

func (g *clientConns) none() bool {
	open, _ := g.count()
	return open == 0
}

func (g *clientConns) count() (open, refused uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return uint64(len(g.open)), g.refused
}
