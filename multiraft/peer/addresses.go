package peer

import (
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"sync"

	"go.uber.org/zap"
)

// way holds the addresses at which another member may be reachable, in addition to those in the
// member list.
//
// The member list cannot locate a member that returns with a new address, and the quorum to update
// the list may need that member. So each handshake announces the sender's URLs, which are then
// dialed too. The process that responds at such a URL must prove its identity with its handshake
// and certificate. Announced URLs count only if Mesh.admit has accepted the process that sent them.
type way struct {
	sync.Mutex
	// announced holds the URLs from the member's last handshake. from is the source IP address of
	// that handshake, unless it was a loopback address or the connection was relayed.
	announced []string
	from      netip.Addr
	// found is the URL at which the member last responded.
	found string
	// bulk is the raw connection (below TLS) that gRPC uses to reach the member, so closing it
	// never blocks. bulkAt is its URL. A different process may listen at any URL, so until the
	// member has been found, each dial starts with another URL. turn counts those dials.
	bulk   net.Conn
	bulkAt string
	turn   int
	// bulkVia is the member that relays the gRPC connection, or 0 if the connection is direct.
	bulkVia uint64
}

// reroute is called when a connection for frames has been established through the relay via, or
// directly if via is 0. It closes the gRPC connection if that uses a different path, because gRPC
// would need 20 seconds to notice a broken link. gRPC then redials automatically.
func (w *way) reroute(via uint64) {
	w.Lock()
	bulk := w.bulk
	if w.bulkVia == via {
		bulk = nil
	} else {
		w.bulk = nil
	}
	w.Unlock()
	if bulk != nil {
		_ = bulk.Close()
	}
}

// setBulk records a new gRPC connection.
func (w *way) setBulk(conn net.Conn, at string, via uint64) {
	w.Lock()
	defer w.Unlock()
	w.bulk, w.bulkAt, w.bulkVia = belowTLS(conn), at, via
}

// belowTLS unwraps all TLS layers of conn and returns the raw connection, whose Close never blocks.
func belowTLS(conn net.Conn) net.Conn {
	for {
		secure, ok := conn.(*tls.Conn)
		if !ok {
			return conn
		}
		conn = secure.NetConn()
	}
}

// urls returns the URLs at which to dial a member, the most likely first. It returns none if the
// member is not in the member list.
func (m *Mesh) urls(to uint64) []string {
	listed := m.cfg.Addresses(to)
	if len(listed) == 0 {
		return nil
	}
	all := slices.Clone(listed)
	w := &m.remote(to).way
	w.Lock()
	defer w.Unlock()
	secure := slices.ContainsFunc(listed, secured)
	for _, u := range w.announced {
		// An announcement never downgrades a TLS member to plaintext.
		if !slices.Contains(all, u) && (secured(u) || !secure) {
			all = append(all, u)
		}
	}
	slices.SortStableFunc(all, func(a, b string) int { return w.rank(a) - w.rank(b) })
	return all
}

func secured(raw string) bool {
	_, _, secure, err := parseURL(raw, true)
	return err == nil && secure
}

// rank returns the sort key of one of the member's URLs. Lower ranks are dialed first. It prefers
// URLs that may lead to the IP address from which the member last connected, which includes all
// URLs with a host name. Among those, it prefers the URL at which the member last responded.
func (w *way) rank(raw string) int {
	rank := 0
	if raw != w.found {
		rank++
	}
	if u, err := url.Parse(raw); err == nil && w.from.IsValid() {
		if ip, err := netip.ParseAddr(u.Hostname()); err == nil && ip.Unmap().WithZone("") != w.from {
			rank += 2
		}
	}
	return rank
}

// recordAnnounced stores the URLs from a member's handshake, and redials if necessary.
func (m *Mesh) recordAnnounced(r *remote, h hello, from net.Addr) {
	r.way.Lock()
	r.way.announced, r.way.from = h.urls, netip.Addr{}
	// Ignore a loopback source address: members on one machine may connect from any of them.
	if tcp, ok := from.(*net.TCPAddr); ok && !tcp.IP.IsLoopback() {
		r.way.from = tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	r.way.Unlock()
	best := m.urls(r.id)
	for _, o := range r.out {
		// Close the connection if it leads to an earlier incarnation of the member, because that
		// process is gone.
		o.dropIfStale(h.incarnation)
		if len(best) > 0 {
			o.prefer(best[0])
		}
		// The peer is evidently running, so dial it without waiting for the backoff.
		o.kickDial()
	}
}

// recordFound stores the URL at which a member has responded.
func (m *Mesh) recordFound(r *remote, at string) {
	r.way.Lock()
	changed := r.way.found != at
	r.way.found = at
	if r.way.bulk != nil && r.way.bulkAt != at {
		// Close the gRPC connection, because it was dialed at a different URL, which may lead to
		// another process. gRPC redials automatically.
		_ = r.way.bulk.Close()
		r.way.bulk = nil
	}
	r.way.Unlock()
	if changed && !slices.Contains(m.cfg.Addresses(r.id), at) {
		m.log.Info("found a member at a peer URL that the member list does not have",
			zap.String("member", fmt.Sprintf("%016x", r.id)), zap.String("url", at))
	}
}

// bulkOrder returns a member's URLs in the order in which to dial them for gRPC. A gRPC server does
// not identify itself, so until the member has been found, each call starts with a different URL.
func (m *Mesh) bulkOrder(r *remote) []string {
	all := m.urls(r.id)
	r.way.Lock()
	defer r.way.Unlock()
	if len(all) < 2 || r.way.found != "" {
		return all
	}
	r.way.turn++
	first := r.way.turn % len(all)
	return slices.Concat(all[first:], all[:first])
}
