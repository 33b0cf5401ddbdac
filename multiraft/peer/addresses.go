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

// way holds the addresses at which another member may be reachable, in addition to its addresses in
// the member list.
//
// The member list is out of date when a member restarts with a new address. Updating the list needs
// a quorum, which may in turn need that member. So each handshake announces the sender's URLs, and
// those URLs are dialed too. The process that responds at such a URL must prove its identity with
// its handshake and certificate. Announced URLs are used only if Mesh.admit has accepted the
// process that sent them.
type way struct {
	sync.Mutex
	// announced holds the URLs from the member's last handshake. from is the source IP address of
	// that handshake, unless it was a loopback address or the connection was relayed.
	announced []string
	from      netip.Addr
	// found is the URL at which the member last responded.
	found string
	// bulk is the raw connection that gRPC uses to reach the member. It is the connection below
	// TLS, so closing it never blocks. bulkAt is the URL of that connection.
	//
	// The field turn is a counter that rotates the member's URLs. Until the member has responded at
	// some URL, each gRPC dial starts with the next URL, because an unrelated process may be
	// listening at any of them.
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
		// Add the URLs that the member has announced in its handshake. If the member list has a TLS
		// URL for the member, ignore plaintext URLs, so that an announcement cannot turn off TLS.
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

// rank returns the sort key of one of the member's URLs. Lower ranks are dialed first. A URL is
// ranked last if its host is an IP address other than the one from which the member last connected.
// Among otherwise equal URLs, the one at which the member last responded is ranked first.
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
	// Record the source IP address, unless it is a loopback address. A loopback address does not
	// identify a member, because members on one machine may connect from any loopback address.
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

// bulkOrder returns a member's URLs in the order in which to dial them for gRPC. A gRPC dial cannot
// detect that it has reached the wrong process, because a gRPC server does not identify itself. So
// until a handshake has confirmed one of the URLs, each call of bulkOrder puts a different URL
// first.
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
