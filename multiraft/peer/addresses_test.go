package peer

import (
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvd-io/kvd/version"
)

// listen starts a fake server that calls answer with each connection, and returns its URL.
// Connections stay open unless answer closes them.
func listen(t *testing.T, answer func(net.Conn)) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var conns []net.Conn
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			conns = append(conns, c)
			answer(c)
		}
	}()
	t.Cleanup(func() {
		l.Close()
		<-stopped
		for _, c := range conns {
			c.Close()
		}
	})
	return "http://" + l.Addr().String()
}

// A member is found even if other servers respond at its first URLs. The working URL is then tried
// first, also for gRPC.
func TestMembersAreFoundAtAnyOfTheirURLs(t *testing.T) {
	n := newTestNet(t)
	wrong := []string{
		listen(t, func(c net.Conn) { c.Close() }),
		listen(t, func(net.Conn) {}),
		listen(t, func(c net.Conn) {
			_, _ = io.WriteString(c, "HTTP/1.1 400 Bad Request\r\n\r\n"+strings.Repeat(" ", 99))
			c.Close()
		}),
		"http://127.0.0.1:1", "ftp://x",
	}
	other := n.member(9, nil)
	other.Handle(ChannelRaft, ignore)
	grpc_health_v1.RegisterHealthServer(other.Registrar(), whoami{})
	require.NoError(t, other.Start())
	wrong = append(wrong, n.addresses(9)...)

	a, b := n.member(1, nil), n.member(2, nil)
	grpc_health_v1.RegisterHealthServer(b.Registrar(), whoami{})
	b.Handle(ChannelRaft, ignore)
	b.Handle(ChannelRequest, ignore)
	right := n.addresses(2)[0]
	n.set(2, append(wrong, right)...)
	require.NoError(t, a.Start())
	require.NoError(t, b.Start())
	connect(t, a, b, ChannelRaft)
	require.Equal(t, right, a.urls(2)[0])
	require.Len(t, a.urls(2), len(wrong)+1)
	began := time.Now()
	connect(t, a, b, ChannelRequest)
	require.Less(t, time.Since(began), nextURLAfter, "nothing else is asked again")
	checkGRPC(t, a, b)
}

// gRPC never connects to a wrong member, and follows the mesh once that has found the right one.
func TestGRPCConnectsOnlyWhereTheMemberWasIdentified(t *testing.T) {
	n := newTestNet(t)
	a, b, other := n.member(1, nil), n.member(2, nil), n.member(9, nil)
	for _, m := range []*Mesh{b, other} {
		m.Handle(ChannelRaft, ignore)
		grpc_health_v1.RegisterHealthServer(m.Registrar(), whoami{})
	}
	for _, m := range []*Mesh{a, b, other} {
		require.NoError(t, m.Start())
	}
	right := n.addresses(2)[0]
	n.set(2, n.addresses(9)...)
	require.Contains(t, callerSeenBy(t, a, 2), "is not connected: member 0000000000000009 refused the connection")
	n.set(2, n.addresses(9)[0], right)
	eventually(t, "gRPC leads to the member", func() bool { return callerSeenBy(t, a, 2) == "1 true" })
}

// If the member list has an outdated URL, a member is dialed at the URL that its handshake
// announces.
func TestMemberIsDialedAtAnnouncedURL(t *testing.T) {
	n := newTestNet(t)
	a := n.member(1, nil)
	a.Handle(ChannelRaft, ignore)
	require.NoError(t, a.Start())
	former := listen(t, func(c net.Conn) { c.Close() })
	var now string
	b := n.member(2, func(c *Config) { c.Reachable = func() []string { return []string{former, now} } })
	now = n.addresses(2)[0]
	n.set(2, former)
	b.Handle(ChannelRaft, ignore)
	b.Handle(ChannelRequest, ignore)
	require.NoError(t, b.Start())
	connect(t, b, a, ChannelRaft)
	connect(t, a, b, ChannelRaft)
	connect(t, a, b, ChannelRequest)
	require.Equal(t, now, b.Peers()[0].ReachedAt)

	// Announced URLs are ignored for an ID that is not in the member list.
	n.set(2)
	require.Empty(t, a.urls(2))
}

// A newly preferred URL is dialed immediately, even while the dial of another URL hangs.
func TestHangingDialIsCanceledWhenPeerIsFoundAtAnotherURL(t *testing.T) {
	n := newTestNet(t)
	a, b := n.member(1, nil), n.member(2, nil)
	b.Handle(ChannelRaft, ignore)
	require.NoError(t, a.Start())
	require.NoError(t, b.Start())
	taken := make(chan struct{}, 100)
	right := n.addresses(2)[0]
	n.set(2, listen(t, func(net.Conn) { taken <- struct{}{} }), right)
	require.ErrorIs(t, a.Send(2, ChannelRaft, nil), ErrNotConnected)
	<-taken
	r := a.remote(2)
	a.recordFound(r, route{url: right})
	r.out[ChannelRaft].prefer(right, netip.Addr{})
	connect(t, a, b, ChannelRaft)
	require.Empty(t, taken)
	require.Zero(t, r.failures.Load(), "nothing has failed")
}

// A machine that dies closes no connections. When the member restarts, its handshake must therefore
// close the connections to its previous process.
func TestPeerRestartClosesStaleConnection(t *testing.T) {
	n := newTestNet(t)
	a := n.member(1, func(c *Config) { c.DeadAfter = time.Minute })
	a.Handle(ChannelRaft, ignore)
	require.NoError(t, a.Start())
	n.set(2, silentListener(t, 2, version.Newest))
	require.NoError(t, a.WaitConnected(testContext(t), 2, ChannelRaft))

	b := n.member(2, func(c *Config) { c.Incarnation = 2 })
	var got atomic.Value // The handler must not block, because the frame can arrive several times.
	b.Handle(ChannelRaft, func(_ uint64, f []byte) { got.Store(string(f)) })
	require.NoError(t, b.Start())
	connect(t, b, a, ChannelRaft)
	eventually(t, "the next run is reached", func() bool {
		_ = a.Send(2, ChannelRaft, []byte("hello"))
		return got.Load() == "hello"
	})
}

func TestURLAtWhichPeerWasLastSeenIsDialedFirst(t *testing.T) {
	for _, row := range []struct {
		what         string
		listed, told []string
		from, found  string
		want         string
	}{
		{what: "the list first", listed: []string{"http://a:1"}, told: []string{"http://a:1", "http://b:1"}, want: "http://a:1 http://b:1"},
		{what: "what answered last", listed: []string{"http://a:1", "http://b:1"}, found: "http://b:1", want: "http://b:1 http://a:1"},
		{what: "where it came from", listed: []string{"http://10.0.0.1:1"}, told: []string{"http://10.0.0.1:1", "http://10.0.0.2:1"}, from: "10.0.0.2",
			found: "http://10.0.0.1:1", want: "http://10.0.0.2:1 http://10.0.0.1:1"},
		{what: "by IPv6", listed: []string{"http://[fd00::1]:1"}, told: []string{"http://[fd00:0::2]:1"}, from: "fd00::2",
			want: "http://[fd00:0::2]:1 http://[fd00::1]:1"},
		{what: "through a gateway", listed: []string{"http://10.0.0.1:1"}, told: []string{"http://10.0.0.2:1"}, from: "10.9.9.9",
			want: "http://10.0.0.1:1 http://10.0.0.2:1"},
		{what: "a name may be anywhere", listed: []string{"http://m2:1"}, told: []string{"http://10.0.0.2:1"}, from: "10.0.0.2",
			want: "http://m2:1 http://10.0.0.2:1"},
		{what: "TLS stays", listed: []string{"https://a:1"}, told: []string{"http://b:1", "https://b:1"}, want: "https://a:1 https://b:1"},
	} {
		n := newTestNet(t)
		m := n.member(1, func(c *Config) { c.ClientTLS = &tls.Config{} })
		n.set(2, row.listed...)
		w := &m.remote(2).way
		w.announced, w.found = row.told, row.found
		if row.from != "" {
			w.from = netip.MustParseAddr(row.from)
		}
		require.Equal(t, row.want, strings.Join(m.urls(2), " "), row.what)
	}
}
