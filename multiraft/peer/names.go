package peer

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"
)

// The mesh looks up the host names in peer URLs itself, so that a slow or failed name server does
// not separate members whose addresses are already known:
//
//   - A lookup runs in the background and outlives the dial that started it. A later dial uses its
//     result, however long the lookup took.
//   - If a lookup fails or is slow, the dial tries the address that last worked, and the address
//     from which the member last connected.
//
// A wrong address is harmless. The handshake identifies the member, and TLS verifies the
// certificate against the name in the URL.

const (
	// slowLookup is how long a dial waits for a lookup if it has other addresses to try.
	slowLookup = 100 * time.Millisecond
	// lookupTimeout allows for several name servers that do not respond.
	lookupTimeout = time.Minute
	// maxNames limits the host names that are remembered for one member.
	maxNames = 64
)

// hostName holds the addresses of one host name of a member. The member's way guards it.
type hostName struct {
	// resolved and err are the result of the last lookup that has finished.
	resolved []netip.Addr
	err      error
	// worked is the address of the last successful handshake.
	worked netip.Addr
	// pending is closed when the running lookup finishes. It is nil if none is running.
	pending chan struct{}
	began   time.Time
}

// hostNameOf returns the host name in a peer URL, or "" if the URL needs no lookup.
func hostNameOf(url string) string {
	network, addr, _, err := parseURL(url, true)
	if err != nil || network != "tcp" {
		return ""
	}
	host, _, _ := net.SplitHostPort(addr) // the dial reports a malformed address
	if _, err := netip.ParseAddr(host); err == nil {
		return ""
	}
	return host
}

// resolve returns the addresses at which to dial one of a member's host names. The first named of
// them come from a lookup that has just finished, and the others are guesses. If the lookup has
// failed or is still running, resolve returns an error together with the guesses.
func (m *Mesh) resolve(ctx context.Context, r *remote, host string) (all []netip.Addr, named int, err error) {
	w := &r.way
	w.Lock()
	n := w.nameLocked(host)
	start := n.pending == nil
	if start {
		n.pending, n.began = make(chan struct{}), time.Now()
	}
	finished, wait := n.pending, m.cfg.dialTimeout()
	if len(w.guessesLocked(n)) > 0 {
		wait = slowLookup - time.Since(n.began)
	}
	w.Unlock()
	if start {
		if !m.begin() {
			return nil, 0, ErrClosed
		}
		go m.lookUp(w, n, host)
	}

	slow := time.NewTimer(wait)
	defer slow.Stop()
	select {
	case <-finished:
	case <-slow.C:
		err = fmt.Errorf("lookup %s: the name server has not responded yet", host)
	case <-ctx.Done():
		return nil, 0, ctx.Err()
	}
	w.Lock()
	defer w.Unlock()
	if err == nil {
		err = n.err
	}
	if err != nil {
		return w.guessesLocked(n), 0, err
	}
	if slices.Contains(n.resolved, n.worked) {
		all = append(all, n.worked)
	}
	all = appendNew(all, n.resolved...)
	return appendNew(all, n.worked), len(all), nil // the name may be out of date
}

// lookUp runs the pending lookup of a host name.
func (m *Mesh) lookUp(w *way, n *hostName, host string) {
	defer m.wg.Done()
	ctx, cancel := context.WithTimeout(m.ctx, lookupTimeout)
	defer cancel()
	resolved, err := m.lookup(ctx, "ip", host)
	if err == nil && len(resolved) == 0 {
		err = fmt.Errorf("lookup %s: the name has no address", host)
	}
	w.Lock()
	defer w.Unlock()
	n.resolved, n.err = appendNew(nil, resolved...), err
	close(n.pending)
	n.pending = nil
}

func (w *way) nameLocked(host string) *hostName {
	if w.names[host] == nil {
		if w.names == nil || len(w.names) == maxNames {
			w.names = make(map[string]*hostName)
		}
		w.names[host] = &hostName{}
	}
	return w.names[host]
}

// guessesLocked returns the addresses to try without a current lookup, the most likely first. The
// source address of the member's connections usually comes last, because it may belong to a proxy.
func (w *way) guessesLocked(n *hostName) (all []netip.Addr) {
	if w.moved {
		all = appendNew(all, w.from)
	}
	return appendNew(appendNew(appendNew(all, n.worked), n.resolved...), w.from)
}

// appendNew appends the valid addresses that the list does not have yet.
func appendNew(list []netip.Addr, more ...netip.Addr) []netip.Addr {
	for _, ip := range more {
		if ip = ip.Unmap(); ip.IsValid() && !slices.Contains(list, ip) {
			list = append(list, ip)
		}
	}
	return list
}
