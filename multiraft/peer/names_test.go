package peer

import (
	"context"
	"errors"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/health/grpc_health_v1"
)

var loopback = netip.MustParseAddr("127.0.0.1")

// nameServer answers the lookups of a mesh with the function that it currently holds.
type nameServer struct{ answer atomic.Value }

func (s *nameServer) set(answer func(context.Context) ([]netip.Addr, error)) { s.answer.Store(answer) }

func (s *nameServer) lookup(ctx context.Context, _, _ string) ([]netip.Addr, error) {
	return s.answer.Load().(func(context.Context) ([]netip.Addr, error))(ctx)
}

func neverRespond(ctx context.Context) ([]netip.Addr, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

// namedPair returns two meshes, of which the first knows the second by a host name.
func namedPair(t *testing.T, adjust func(*Config)) (a, b *Mesh, names *nameServer) {
	n := newTestNet(t)
	a, b, names = n.member(1, adjust), n.member(2, nil), &nameServer{}
	a.lookup = names.lookup
	n.set(2, strings.Replace(n.addresses(2)[0], loopback.String(), "b.test", 1))
	b.Handle(ChannelRaft, ignore)
	b.Handle(ChannelRequest, ignore)
	grpc_health_v1.RegisterHealthServer(b.Registrar(), whoami{})
	require.NoError(t, b.Start())
	return a, b, names
}

func TestMemberIsDialedAtTheLastAddressThatWorked(t *testing.T) {
	for name, answer := range map[string]func(context.Context) ([]netip.Addr, error){
		"the lookup fails": func(context.Context) ([]netip.Addr, error) { return nil, errors.New("no such host") },
		"the lookup hangs": neverRespond,
		"the name is stale": func(context.Context) ([]netip.Addr, error) {
			return []netip.Addr{netip.IPv6Loopback()}, nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b, names := namedPair(t, nil)
			names.set(func(context.Context) ([]netip.Addr, error) { return []netip.Addr{loopback}, nil })
			connect(t, a, b, ChannelRaft)
			names.set(answer)
			connect(t, a, b, ChannelRequest)
			checkGRPC(t, a, b)
		})
	}
}

func TestLookupThatOutlastsTheDialIsUsedByTheNextDial(t *testing.T) {
	a, b, names := namedPair(t, func(c *Config) { c.Heartbeat, c.DeadAfter = 10*time.Millisecond, 200*time.Millisecond })
	answer := make(chan struct{})
	names.set(func(ctx context.Context) ([]netip.Addr, error) {
		select {
		case <-answer:
			return []netip.Addr{loopback}, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
	require.Contains(t, callerSeenBy(t, a, 2), "lookup b.test: the name server has not responded yet")
	answer <- struct{}{} // all later lookups hang
	connect(t, a, b, ChannelRequest)
	eventually(t, "gRPC works", func() bool { return callerSeenBy(t, a, 2) == "1 true" })
}

func TestMemberIsDialedAtTheAddressFromWhichItConnected(t *testing.T) {
	a, b, names := namedPair(t, nil)
	names.set(neverRespond)
	a.remote(2).way.from = loopback
	connect(t, a, b, ChannelRaft)
}

func TestSourceAddressIsTriedFirstOnlyAfterItHasChanged(t *testing.T) {
	source := netip.MustParseAddr("10.0.0.2")
	w, n := &way{from: source}, &hostName{worked: loopback}
	require.Equal(t, []netip.Addr{loopback, source}, w.guessesLocked(n))
	w.moved = true
	require.Equal(t, []netip.Addr{source, loopback}, w.guessesLocked(n))
}
