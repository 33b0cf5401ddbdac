package peer

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"
)

// A member that cannot connect to another member asks a third member to relay the connection:
//
//  1. The dialler connects to the relay on channelRelay and sends the target's id (8 bytes).
//  2. The relay connects to the target on channelRelayed, as itself. It then sends the dialler a
//     refusal, or an acceptance with the target's URL in the reply's field for the reason.
//  3. The relay copies bytes in both directions. The dialler and the target treat the stream as a
//     new connection, with their own TLS session and handshake.
//
// Raft, requests and gRPC therefore work unchanged, and the relay can neither read the traffic nor
// impersonate a member. A relay connects only to members, at the URLs that its own connections
// use. It accepts only while its own direct link to the target is healthy, so a path has at most
// one relay.

// maxRelayed limits how many connections a member relays for other members. Bypassing one broken
// link between two members takes six connections.
const maxRelayed = 64

func (c Channel) relays() bool { return c == channelRelay || c == channelRelayed }

// relayAfter returns how long a member must be unreachable before a relay is tried. A relay must
// also have been connected to the target for that long. The delay lets a member that merely
// restarts be reached directly first.
func (c *Config) relayAfter() time.Duration { return c.DeadAfter / 3 }

// Via returns the member that relays the connections to another member, or 0 if they are direct.
func (m *Mesh) Via(member uint64) uint64 {
	if r := (*m.remotes.Load())[member]; r != nil {
		return r.via()
	}
	return 0
}

func (r *remote) via() uint64 {
	for _, o := range r.out {
		if l := o.link(); l.up && l.via != 0 {
			return l.via
		}
	}
	return 0
}

// healthyLink reports whether a member supports relaying and has responded recently on a direct
// connection. It returns the route of that connection.
func (m *Mesh) healthyLink(member uint64) (at route, ok bool) {
	r := (*m.remotes.Load())[member]
	if r == nil || r.via() != 0 {
		return route{}, false
	}
	for _, o := range r.out {
		l := o.link()
		silent := time.Duration(now() - o.progress.Load())
		if l.up && time.Since(l.since) >= m.cfg.relayAfter() && silent < m.cfg.DeadAfter/2 {
			return l.route, true
		}
	}
	return route{}, false
}

// serveRelay serves a connection on channelRelay until either side closes it.
func (m *Mesh) serveRelay(conn net.Conn) {
	var id [8]byte
	if !m.welcome(conn) {
		return
	}
	if _, err := io.ReadFull(conn, id[:]); err != nil {
		return // the dialer named no target, because it was only testing the link
	}
	to := binary.BigEndian.Uint64(id[:])
	at, ok := m.healthyLink(to)
	if !ok {
		m.respond(conn, statusNotReady, "the relay has no healthy direct link to the target")
		return
	}
	defer m.relaying.Add(-1)
	if m.relaying.Add(1) > maxRelayed {
		m.respond(conn, statusNotReady, "the relay carries too many connections")
		return
	}
	target, _, err := m.dialAt(m.ctx, at, handshakeTimeout, to, channelRelayed)
	if err != nil {
		m.respond(conn, statusNotReady, err.Error())
		return
	}
	defer m.untrack(target)
	if m.respond(conn, statusOK, at.url) && conn.SetDeadline(time.Time{}) == nil {
		splice(conn, target)
	}
}

// spliceIdle is how long a relayed stream may be silent in one direction before the relay closes
// it. A healthy stream is never silent for that long: mesh connections carry several pings per
// Config.DeadAfter, and gRPC sends a keep-alive every 10 seconds.
const spliceIdle = time.Minute

// splice copies in both directions until one direction ends, and closes both connections.
func splice(a, b net.Conn) {
	done := make(chan struct{}, 2)
	pump := func(from, to net.Conn) {
		defer func() { done <- struct{}{} }()
		buf := make([]byte, readBuffer)
		for {
			deadline := time.Now().Add(spliceIdle)
			if from.SetReadDeadline(deadline) != nil || to.SetWriteDeadline(deadline.Add(spliceIdle)) != nil {
				return
			}
			n, err := from.Read(buf)
			if _, failed := to.Write(buf[:n]); err != nil || failed != nil {
				return
			}
		}
	}
	go pump(a, b)
	go pump(b, a)
	<-done
	_ = belowTLS(a).Close()
	_ = belowTLS(b).Close()
	<-done
}

// serveRelayed serves a connection from a relay (channelRelayed). That connection tunnels the
// connection of a member that cannot reach this member directly. If the relay's connection uses
// TLS, the tunneled connection must use TLS too.
func (m *Mesh) serveRelayed(raw, conn net.Conn, identified func()) (handed bool) {
	var secure *tls.Config
	if _, ok := conn.(*tls.Conn); ok {
		if secure = m.cfg.RelayedTLS; secure == nil {
			m.respond(conn, statusProtocol, "relayed TLS connections are not configured")
			return false
		}
	}
	return m.welcome(conn) && m.serveAccepted(raw, conn, secure, true, identified)
}

// relayedConn is a stream to a member through a relay, before any handshake with that member.
type relayedConn struct {
	conn net.Conn
	via  uint64
	// url is the target's peer URL that the relay dialled.
	url string
}

// openRelayed asks a relay for a stream to a target member. The last two arguments are the member
// IDs of the relay and the target. The caller must close the stream.
func (m *Mesh) openRelayed(ctx context.Context, via, to uint64) (*relayedConn, error) {
	at, ok := m.healthyLink(via)
	if !ok {
		return nil, fmt.Errorf("no healthy direct link to relay %016x", via)
	}
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	conn, err := m.dialDirect(ctx, at)
	if err != nil {
		return nil, err
	}
	t := &relayedConn{conn: conn, via: via}
	if _, err = m.introduce(ctx, conn, at.url, via, channelRelay); err == nil {
		t.url, err = requestRelay(ctx, conn, to)
	}
	if err == nil && !slices.Contains(m.urls(to), t.url) {
		// Reject a URL that is not known to be the target's, because the URL decides whether TLS is
		// used and which host name is verified.
		err = fmt.Errorf("%q is not a known peer URL of member %016x", t.url, to)
	}
	if err != nil {
		t.close()
		return nil, fmt.Errorf("relay %016x: %w", via, err)
	}
	return t, nil
}

func (t *relayedConn) close() { _ = belowTLS(t.conn).Close() }

// requestRelay sends the target's member ID to a relay, and returns the URL at which the relay has
// reached the target.
func requestRelay(ctx context.Context, conn net.Conn, to uint64) (url string, err error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(binary.BigEndian.AppendUint64(nil, to)); err != nil {
		return "", err
	}
	r, err := readReply(conn)
	switch {
	case err != nil:
		return "", err
	case !stop():
		return "", ctx.Err()
	case r.status != statusOK:
		return "", errors.New(r.reason)
	}
	return r.reason, nil
}

// secure starts the end-to-end TLS session if the target's URL requires one.
func (t *relayedConn) secure(ctx context.Context, cfg *tls.Config) (net.Conn, error) {
	_, addr, secure, err := parseURL(t.url, cfg != nil)
	switch {
	case err != nil:
		t.close()
		return nil, err
	case secure:
		return clientTLS(ctx, t.conn, addr, cfg)
	}
	return t.conn, nil
}

// dialThrough performs the TLS and peer handshakes with a member on a stream through a relay. It is
// the relayed counterpart of dialMesh.
func (m *Mesh) dialThrough(t *relayedConn, to uint64, ch Channel) (conn net.Conn, incarnation uint64, err error) {
	ctx, cancel := context.WithTimeout(m.ctx, handshakeTimeout)
	defer cancel()
	if conn, err = t.secure(ctx, m.cfg.ClientTLS); err != nil {
		return nil, 0, err
	}
	return m.establish(ctx, conn, t.url, to, ch)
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
