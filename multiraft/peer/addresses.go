package peer

import (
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
	// moved is set if from has changed since the member last responded to a dial.
	moved bool
	// found is the URL at which the member last responded.
	found string
	// names holds the addresses of the host names in the member's URLs.
	names map[string]*hostName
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
	before := r.way.from
	r.way.announced, r.way.from = h.urls, netip.Addr{}
	// Record the source IP address, unless it is a loopback address. A loopback address does not
	// identify a member, because members on one machine may connect from any loopback address.
	if tcp, ok := from.(*net.TCPAddr); ok && !tcp.IP.IsLoopback() {
		r.way.from = tcp.AddrPort().Addr().Unmap().WithZone("")
	}
	source := r.way.from
	r.way.moved = r.way.moved || before.IsValid() && before != source
	r.way.Unlock()
	r.expectLinks()
	best := m.urls(r.id)
	for _, o := range r.out {
		// Close the connection if it leads to an earlier incarnation of the member, because that
		// process is gone.
		o.dropIfStale(h.incarnation)
		if len(best) > 0 {
			o.prefer(best[0], source)
		}
		// The peer is evidently running, so dial it without waiting for the backoff.
		o.kickDial()
	}
}

// recordFound stores the URL and address at which a member has responded.
func (m *Mesh) recordFound(r *remote, at route) {
	r.way.Lock()
	changed := r.way.found != at.url
	r.way.found, r.way.moved = at.url, false
	if at.ip.IsValid() {
		r.way.nameLocked(hostNameOf(at.url)).worked = at.ip
	}
	r.way.Unlock()
	if changed && !slices.Contains(m.cfg.Addresses(r.id), at.url) {
		m.log.Info("found a member at a peer URL that the member list does not have",
			zap.String("member", fmt.Sprintf("%016x", r.id)), zap.String("url", at.url))
	}
}
