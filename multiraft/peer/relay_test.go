package peer

import (
	"crypto/tls"
	"iter"
	"maps"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/testutil"
)

// lossyLink forwards connections to a URL and returns its own. While broken is set it accepts all
// bytes and delivers none, like a network that drops packets.
func lossyLink(t *testing.T, to string, broken *atomic.Bool) string {
	scheme, addr, _ := strings.Cut(to, "://")
	var pumps sync.WaitGroup
	t.Cleanup(pumps.Wait)
	pump := func(from, to net.Conn) {
		defer to.Close()
		b := make([]byte, 4096)
		for {
			n, err := from.Read(b)
			if err != nil {
				return
			}
			if !broken.Load() {
				_, _ = to.Write(b[:n])
			}
		}
	}
	front := listen(t, func(in net.Conn) {
		if out, err := net.Dial("tcp", addr); err == nil {
			pumps.Go(func() { pump(in, out) })
			pumps.Go(func() { pump(out, in) })
		}
	})
	return scheme + strings.TrimPrefix(front, "http")
}

// triangle starts members 1, 2 and 3. Member 1 reaches member 2 only through a lossy link, although
// it also knows the URL that member 3 uses. got receives the frames for member 2.
func triangle(t *testing.T, adjust func(id uint64, c *Config)) (a, b, relay *Mesh, broken *atomic.Bool, got chan uint64) {
	n := newTestNet(t)
	broken, got = new(atomic.Bool), make(chan uint64, 1)
	member := func(id uint64) *Mesh {
		m := n.member(id, func(c *Config) {
			c.Heartbeat, c.DeadAfter = 20*time.Millisecond, 900*time.Millisecond
			adjust(id, c)
		})
		m.Handle(ChannelRaft, func(from uint64, _ []byte) {
			select {
			case got <- from:
			default:
			}
		})
		grpc_health_v1.RegisterHealthServer(m.Registrar(), whoami{})
		return m
	}
	a, b, relay = member(1), member(2), member(3)
	direct := lossyLink(t, n.addresses(2)[0], broken)
	a.cfg.Addresses = func(member uint64) []string {
		if member == 2 {
			// The second URL is tried only after nextURLAfter, long after a relay is found.
			return append([]string{direct}, n.addresses(2)...)
		}
		return n.addresses(member)
	}
	for _, m := range []*Mesh{a, b, relay} {
		require.NoError(t, m.Start())
	}
	connect(t, a, relay, ChannelRaft)
	connect(t, relay, b, ChannelRaft)
	return a, b, relay, broken, got
}

func TestABrokenLinkIsRelayedUntilItWorksAgain(t *testing.T) {
	ca := testutil.NewCA(t, "authority")
	for name, adjust := range map[string]func(uint64, *Config){
		"plain": func(uint64, *Config) {},
		"TLS":   func(_ uint64, c *Config) { mutualTLS(t, ca, ca)(c) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a, b, _, broken, got := triangle(t, adjust)
			connect(t, a, b, ChannelRaft)
			checkGRPC(t, a, b)

			broken.Store(true)
			eventually(t, "a frame arrives through the relay", func() bool {
				return a.Via(2) == 3 && a.Send(2, ChannelRaft, []byte("x")) == nil && len(got) > 0
			})
			require.EqualValues(t, 1, <-got)
			eventually(t, "gRPC works through the relay", func() bool { return callerSeenBy(t, a, 2) == "1 true" })

			broken.Store(false)
			eventually(t, "the connection is direct", func() bool {
				l := a.remote(2).out[ChannelRaft].link()
				return l.up && l.via == 0
			})
			eventually(t, "gRPC works directly", func() bool { return callerSeenBy(t, a, 2) == "1 true" })
		})
	}
}

// callerSeenBy returns the caller of a gRPC call as the called member sees it, or an error text.
func callerSeenBy(t *testing.T, from *Mesh, to uint64) string {
	cc, err := from.Conn(to)
	require.NoError(t, err)
	_, err = grpc_health_v1.NewHealthClient(cc).Check(testContext(t), &grpc_health_v1.HealthCheckRequest{})
	return status.Convert(err).Message()
}

func TestRelayRejectsTargetToWhichItHasNoHealthyDirectLink(t *testing.T) {
	a, _, _, _, _ := triangle(t, func(uint64, *Config) {})
	for _, target := range []uint64{0, 3, 9} {
		eventually(t, "the relay refuses", func() bool {
			_, err := a.openRelayed(testContext(t), 3, target)
			require.Error(t, err)
			return strings.Contains(err.Error(), "no healthy direct link to the target")
		})
	}
}

// The target checks the dialler's own certificate, not the relay's.
func TestRelayedConnectionIsAuthenticatedByCertificateOfTheDialer(t *testing.T) {
	ca := testutil.NewCA(t, "authority")
	cert := ca.Issue(t, "member", "127.0.0.1").Certificate
	a, _, _, _, _ := triangle(t, func(id uint64, c *Config) {
		c.ServerTLS = &tls.Config{Certificates: []tls.Certificate{cert}, ClientCAs: ca.Pool, ClientAuth: tls.RequireAndVerifyClientCert}
		c.ClientTLS = &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: ca.Pool}
		if id == 2 { // for member 2, the certificate is member 3's only
			table := map[uint64][]string{1: {"https://m1.example:2380"}, 3: {"https://127.0.0.1:2380"}}
			c.Members = func() iter.Seq2[uint64, []string] { return maps.All(table) }
		}
	})
	eventually(t, "the target refuses", func() bool {
		stream, err := a.openRelayed(testContext(t), 3, 2)
		if err != nil {
			return false
		}
		_, _, err = a.dialThrough(stream, 2, ChannelRaft)
		require.ErrorContains(t, err, "the certificate is that of member 0000000000000003")
		return true
	})
}
