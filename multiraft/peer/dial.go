package peer

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"time"

	"github.com/kvd-io/kvd/version"
)

var errNoAddress = errors.New("no peer URL is known for the member")

// nextURLAfter is the dial timeout for each URL of a member that has several peer URLs. It allows
// for the two seconds that the peer may spend checking whether another process is running with the
// same member ID.
const nextURLAfter = 3 * rivalWait

// dialTimeout limits the TCP and TLS handshakes with one address.
func (c *Config) dialTimeout() time.Duration { return min(handshakeTimeout, c.DeadAfter) }

// attempt is the step of a dial that is in progress.
type attempt struct {
	url string
	// uncertain is set during a lookup, and while ip is an address that no current lookup has
	// returned.
	uncertain bool
	ip        netip.Addr
}

// dialMesh connects one channel to a member, and registers the connection so that Close closes it.
// It tries the member's URLs in order, because an unrelated process may be listening at any of
// them. It reports each step to the callback named trying. If the member itself rejects the
// connection, the route is returned together with the error.
func (m *Mesh) dialMesh(ctx context.Context, to uint64, ch Channel, trying func(attempt)) (net.Conn, route, error) {
	urls := m.urls(to)
	if len(urls) == 0 {
		return nil, route{}, errNoAddress
	}
	limit := handshakeTimeout
	if len(urls) > 1 {
		limit = nextURLAfter
	}
	var errs []error
	for _, u := range urls {
		conn, at, err := m.dialAddresses(ctx, u, limit, to, ch, trying)
		if at.known() {
			m.recordFound(m.remote(to), at)
		}
		if at.known() || len(urls) == 1 {
			return conn, at, err
		}
		errs = append(errs, fmt.Errorf("%s: %w", u, err))
		if ctx.Err() != nil {
			break
		}
	}
	return nil, route{}, errors.Join(errs...)
}

// dialAddresses is like dialMesh, but tries the IP addresses of one URL (see names.go).
func (m *Mesh) dialAddresses(
	ctx context.Context, url string, limit time.Duration, to uint64, ch Channel, trying func(attempt),
) (net.Conn, route, error) {
	ips, named := []netip.Addr{{}}, 1
	var lookupErr, dialErr error
	if host := hostNameOf(url); host != "" {
		trying(attempt{url: url, uncertain: true})
		ips, named, lookupErr = m.resolve(ctx, m.remote(to), host)
	}
	for i, ip := range ips {
		trying(attempt{url: url, uncertain: i >= named, ip: ip})
		at := route{url: url, ip: ip}
		conn, incarnation, err := m.dialAt(ctx, at, limit, to, ch)
		refused, _ := errors.AsType[*RefusedError](err)
		if err == nil || refused != nil && refused.Member == to {
			at.incarnation = incarnation
			return conn, at, err
		}
		if dialErr == nil || refused != nil {
			dialErr = err
		}
		if ctx.Err() != nil {
			break
		}
	}
	if lookupErr != nil && dialErr != nil {
		return nil, route{}, fmt.Errorf("%w; at the last known address: %w", lookupErr, dialErr)
	}
	return nil, route{}, cmp.Or(lookupErr, dialErr)
}

// dialAt connects one channel to a member at the given address, and performs the handshake. The
// argument limit is the timeout for both steps together.
func (m *Mesh) dialAt(ctx context.Context, at route, limit time.Duration, to uint64, ch Channel) (conn net.Conn, incarnation uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if conn, err = m.dialDirect(ctx, at); err != nil {
		return nil, 0, err
	}
	return m.establish(ctx, conn, at.url, to, ch)
}

// establish tracks a new connection and performs the handshake. It closes the connection on
// failure.
func (m *Mesh) establish(ctx context.Context, conn net.Conn, url string, to uint64, ch Channel) (_ net.Conn, incarnation uint64, err error) {
	if !m.track(conn) {
		return nil, 0, ErrClosed
	}
	if incarnation, err = m.introduce(ctx, conn, url, to, ch); err != nil {
		m.untrack(conn)
		return nil, incarnation, err
	}
	return conn, incarnation, nil
}

// introduce performs the dialler's half of the handshake.
func (m *Mesh) introduce(ctx context.Context, conn net.Conn, url string, to uint64, ch Channel) (incarnation uint64, err error) {
	if err := m.cfg.Runs.introduce(); err != nil {
		return 0, err
	}
	h := hello{version: protocolVersion, channel: ch, flags: m.flags(), cluster: m.cfg.ClusterID,
		from: m.cfg.MemberID, to: to, incarnation: m.cfg.Incarnation, level: version.Newest, origin: m.origin(), at: url}
	if m.cfg.Reachable != nil {
		h.urls = m.cfg.Reachable()
	}
	r, err := greet(ctx, conn, h)
	if err != nil {
		return 0, err
	}
	if r.status != statusOK {
		return r.incarnation, &RefusedError{Member: r.member, Reason: r.reason, status: r.status}
	}
	if r.member != to {
		return 0, &RefusedError{Member: r.member, Reason: "another member answered", status: statusTarget}
	}
	if err := r.checkLevel(m.level()); err != nil {
		return 0, err
	}
	if err := m.admit(to, r.incarnation); err != nil || ch.relays() {
		return r.incarnation, err
	}
	shares := m.sharesLineage(r.flags)
	if shares {
		if err := m.exchangeAsDialer(ctx, conn, to); err != nil {
			return 0, err
		}
	}
	m.remote(to).out[ch].dialedLineage = shares
	m.rememberRun(to, r.incarnation)
	return r.incarnation, nil
}

// greet sends the handshake request (hello) and returns the peer's reply. Canceling ctx aborts the
// exchange, but does not affect the connection after greet has returned.
func greet(ctx context.Context, conn net.Conn, h hello) (reply, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(appendHello(nil, h)); err != nil {
		return reply{}, fmt.Errorf("sending the handshake: %w", err)
	}
	r, err := readReply(conn)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	return r, err
}

// dialDirect opens a connection to a route's address, TLS included.
func (m *Mesh) dialDirect(ctx context.Context, at route) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.dialTimeout())
	defer cancel()
	return dialURL(ctx, at.url, at.ip, m.cfg.ClientTLS)
}

// dialURL opens a connection to a peer URL, TLS included. If ip is valid, it is the address of the
// URL's host.
func dialURL(ctx context.Context, raw string, ip netip.Addr, cfg *tls.Config) (net.Conn, error) {
	network, addr, secure, err := parseURL(raw, cfg != nil)
	if err != nil {
		return nil, err
	}
	target := addr
	if _, port, err := net.SplitHostPort(addr); err == nil && ip.IsValid() {
		target = net.JoinHostPort(ip.String(), port)
	}
	var d net.Dialer
	conn, err := d.DialContext(ctx, network, target)
	if err != nil {
		return nil, err
	}
	if !secure {
		return conn, nil
	}
	return clientTLS(ctx, conn, addr, cfg)
}

// clientTLS performs the TLS handshake with the server at addr. It closes conn on failure.
func clientTLS(ctx context.Context, conn net.Conn, addr string, cfg *tls.Config) (net.Conn, error) {
	if cfg.GetConfigForClient != nil {
		// Call GetConfigForClient explicitly, because crypto/tls ignores this hook in a client. kvd
		// uses it to supply the currently trusted CAs.
		current, err := cfg.GetConfigForClient(&tls.ClientHelloInfo{Conn: conn})
		if err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		cfg = current
	}
	if cfg.ServerName == "" && !cfg.InsecureSkipVerify {
		cfg = cfg.Clone()
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			host = "localhost"
		}
		cfg.ServerName = host
	}
	tc := tls.Client(conn, cfg)
	if err := tc.HandshakeContext(ctx); err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("TLS handshake: %w", err)
	}
	return tc, nil
}

// parseURL accepts etcd's http, https, unix and unixs URLs, and a bare host:port. withTLS reports
// whether certificates are configured.
func parseURL(raw string, withTLS bool) (network, addr string, secure bool, err error) {
	if _, _, err := net.SplitHostPort(raw); err == nil {
		return "tcp", raw, withTLS, nil
	}
	u, err := url.Parse(raw)
	if err != nil {
		return "", "", false, fmt.Errorf("parsing the peer URL: %w", err)
	}
	switch u.Scheme {
	case "http", "https":
		network, addr, secure = "tcp", u.Host, u.Scheme == "https"
	case "unix", "unixs":
		network, addr, secure = "unix", u.Host+u.Path, u.Scheme == "unixs"
	default:
		return "", "", false, fmt.Errorf("peer URL with scheme %q", u.Scheme)
	}
	if addr == "" {
		return "", "", false, errors.New("peer URL without an address")
	}
	if secure && !withTLS {
		return "", "", false, errors.New("peer URL wants TLS but no peer certificates are configured")
	}
	return network, addr, secure, nil
}

// Probe asks a running member whether it would accept a member that is not running yet. It sends a
// handshake and then disconnects. The last two arguments are the ID of the member that wants to
// start, and the ID of the running member. clientTLS is used for https and unixs URLs.
//
// A *RefusedError reports why the starting member would be rejected: it belongs to another cluster,
// was removed or has already run (Began), or one of the two builds is too old (TooOld).
//
// Every member probes all other members at bootstrap. Probe does not use gRPC, because etcd's own
// tests expect all of a member's HTTP/2 traffic to come from clients.
func Probe(ctx context.Context, url string, clientTLS *tls.Config, cluster, from, to uint64) error {
	conn, err := dialURL(ctx, url, netip.Addr{}, clientTLS)
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	r, err := greet(ctx, conn, hello{version: protocolVersion, channel: channelProbe, cluster: cluster, from: from, to: to,
		level: version.Newest, at: url})
	if err != nil {
		return err
	}
	if r.status != statusOK {
		return &RefusedError{Member: r.member, Reason: r.reason, status: r.status}
	}
	return r.checkLevel(version.Level0)
}
