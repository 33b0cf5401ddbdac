package tenant

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// routeTimeout limits how long a client connection waits for a serving member of its tenant,
	// and routeRetry is the pause between attempts. forwardTimeout limits the wait for one host to
	// accept a forwarded connection.
	routeTimeout   = 10 * time.Second
	routeRetry     = 100 * time.Millisecond
	forwardTimeout = time.Second
	// localStartTimeout is how long a connection waits for a starting tenant member on this host
	// before it is forwarded to another host. Waiting is better, because a forwarded connection
	// stays forwarded and breaks when either host stops.
	localStartTimeout = time.Second
)

var errNoMember = status.Error(codes.Unavailable, "kvd: no member of the tenant is available")

// route passes an authenticated connection to the tenant's member on this host if that member is
// serving, and otherwise forwards it to a member on another host. After an error, the caller must
// close the connection.
func (d *Door) route(ctx context.Context, head *kvdpb.SeatsCarryRequest, conn net.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()
	for began := time.Now(); ctx.Err() == nil; timeutil.Sleep(ctx, routeRetry) {
		t := d.cfg.HostCluster.View().Tenant(head.Number)
		if t == nil || t.DoorVersion != head.DoorVersion {
			break
		}
		waits := time.Since(began) < localStartTimeout && d.localMemberStarting(t)
		if d.serveLocally(head, conn) {
			return nil
		}
		if waits {
			continue
		}
		for _, host := range d.otherHosts(t) {
			if f := d.forwardTo(host, head, conn); f != nil {
				d.track(f)
				return nil
			}
		}
	}
	return errNoMember
}

// otherHosts returns the other live hosts of a tenant in random order, but the healthy ones first.
func (d *Door) otherHosts(t *kvdpb.Tenant) []uint64 {
	var healthy, rest []uint64
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		switch host := tenantMember.Host; {
		case host == d.cfg.Host || !d.cfg.Alive(host):
		case d.cfg.Healthy(host):
			healthy = append(healthy, host)
		default:
			rest = append(rest, host)
		}
	}
	for _, hosts := range [][]uint64{healthy, rest} {
		rand.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	}
	return append(healthy, rest...)
}

// routeToHost is like route, but uses only the tenant member on the given host, and tries only
// once.
func (d *Door) routeToHost(host uint64, head *kvdpb.SeatsCarryRequest, conn net.Conn) error {
	if host == d.cfg.Host && d.serveLocally(head, conn) || host != d.cfg.Host && d.cfg.Alive(host) && d.forwardTo(host, head, conn) != nil {
		return nil
	}
	return status.Error(codes.Unavailable, "kvd: this member of the tenant is not available")
}

// localMemberStarting reports whether tenant t has a member on this host that is still starting and
// is neither joining nor leaving.
func (d *Door) localMemberStarting(t *kvdpb.Tenant) bool {
	l := d.supervisor.tenantMember(t.Number)
	if l == nil {
		return false
	}
	r, _, failure := l.state()
	_, tenantMember := clusterstate.TenantMemberOn(t, d.cfg.Host)
	return r == nil && failure == nil && tenantMember != nil && tenantMember.State == kvdpb.Seat_SEATED
}

// serveLocally passes a connection to the tenant's member on this host. It returns false if that
// member cannot take the connection now. The caller then remains responsible for the connection.
func (d *Door) serveLocally(head *kvdpb.SeatsCarryRequest, conn net.Conn) bool {
	l := d.supervisor.tenantMember(head.Number)
	if l == nil {
		return false
	}
	r := l.takingClients()
	if r == nil && head.Administrator {
		r = l.withoutQuorum()
	}
	if r == nil {
		l.prioritize()
		return false
	}
	rejection := func() *rejecter { return d.rejecterFor(head, l.record.Load(), r) }
	if rejection() != nil {
		d.catchUpWith(r)
	}
	switch reject := rejection(); {
	case reject == d.closed && d.supervisor.justClosedByUpgrade(l.record.Load()):
		return false
	case reject != nil:
		reject.take(conn, head.Grpc)
		return true
	}
	limit := l.record.Load().Limits.GetConnections()
	if head.Administrator {
		limit = 0
	}
	counted, outcome := l.clientConns.admit(conn, head.DoorVersion, limit, func() bool { return rejection() == nil })
	switch outcome {
	case admitted:
		r.Take(withClientIdentity(counted, head), head.Grpc)
	case overLimit:
		d.overLimit.take(conn, head.Grpc)
	}
	return outcome != outdated
}

// withClientIdentity wraps a connection with the client identity that the accepting host has
// verified.
func withClientIdentity(conn net.Conn, head *kvdpb.SeatsCarryRequest) net.Conn {
	c := &clientport.Vouched{Conn: conn, Administrator: head.Administrator, From: &net.UnixAddr{Net: "unix"}}
	c.Caller = reqctx.Caller{User: head.AdministratorUser, Certificate: head.AdministratorCertificate}
	if from, err := netip.ParseAddrPort(head.Address); err == nil {
		c.From = net.TCPAddrFromAddrPort(from)
	}
	if head.Secure {
		c.TLS = &tls.ConnectionState{HandshakeComplete: true}
		if own, err := x509.ParseCertificate(head.Certificate); err == nil {
			c.TLS.VerifiedChains = [][]*x509.Certificate{{own}}
		}
	}
	return c
}

// forwardTo forwards a connection to the tenant's member on another host. It returns nil if that
// member did not accept it.
func (d *Door) forwardTo(host uint64, head *kvdpb.SeatsCarryRequest, conn net.Conn) (taken *forwarded) {
	ctx, cancel := context.WithCancel(d.ctx)
	defer func() {
		if taken == nil {
			cancel()
		}
	}()
	peer, err := d.cfg.Conn(host)
	if err != nil {
		return nil
	}
	late := time.AfterFunc(forwardTimeout, cancel)
	stream, err := kvdpb.NewSeatsClient(peer).Carry(ctx)
	if err == nil {
		err = stream.Send(head)
	}
	if err == nil {
		_, err = stream.Recv()
	}
	begun := late.Stop() && err == nil && d.begin(func() {
		defer cancel()
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		netutil.RelayStream(conn, func(b []byte) error { return stream.Send(&kvdpb.SeatsCarryRequest{Data: b}) }, stream.Recv)
	})
	if !begun {
		return nil
	}
	return &forwarded{tenant: head.Number, host: host, ctx: ctx, close: cancel}
}

// Carry implements kvdpb.SeatsServer.
func (s *membersServer) Carry(stream grpc.BidiStreamingServer[kvdpb.SeatsCarryRequest, kvdpb.CarriedBytes]) error {
	head, err := stream.Recv()
	if err != nil {
		return err
	}
	return serveCarried(stream, func(conn net.Conn) error {
		if !s.door.serveLocally(head, conn) {
			return errNoMember
		}
		return nil
	})
}

// serveCarried serves a client connection that is forwarded over a gRPC stream. It creates a
// net.Conn for the stream and passes it to the function take. It then copies bytes between the
// stream and the net.Conn until one side closes.
func serveCarried[Q any, M interface {
	*Q
	GetData() []byte
}](stream grpc.BidiStreamingServer[Q, kvdpb.CarriedBytes], take func(net.Conn) error) error {
	near, far := net.Pipe()
	defer near.Close()
	if err := take(far); err != nil {
		return err
	}
	send := func(b []byte) error { return stream.Send(&kvdpb.CarriedBytes{Data: b}) }
	if err := send(nil); err != nil {
		return err
	}
	netutil.RelayStream(near, send, func() (M, error) { return stream.Recv() })
	return nil
}

// A client can choose a healthy host, but not the host to which its connection is forwarded. If
// that host's disk is slow or hangs, the client's watches and keep-alives stall. Such a connection
// is therefore closed, so that the client reconnects and gets another host. Closing it fails the
// requests in progress, so that happens only if a better host exists for rerouteChecks checks in a
// row.
const (
	rerouteInterval = 500 * time.Millisecond
	rerouteChecks   = 4
)

// forwarded is a client connection that is forwarded to the tenant's member on another host.
type forwarded struct {
	tenant uint32
	host   uint64
	// ctx ends when the connection is closed, and close closes it.
	ctx   context.Context
	close context.CancelFunc
	// worse counts the consecutive checks that found a better host.
	worse int
}

// forwardedConns holds the connections that may be rerouted.
type forwardedConns struct {
	sync.Mutex
	open []*forwarded
	// checking is set while Door.reroute runs.
	checking bool
}

// track checks a forwarded connection until it is closed.
func (d *Door) track(f *forwarded) {
	d.forwarded.Lock()
	defer d.forwarded.Unlock()
	d.forwarded.open = append(d.forwarded.open, f)
	if !d.forwarded.checking {
		d.forwarded.checking = d.begin(d.reroute)
	}
}

// reroute closes the connections that a better host could serve. It returns when none is open.
func (d *Door) reroute() {
	for checking := true; checking && timeutil.Sleep(d.ctx, rerouteInterval); {
		d.forwarded.Lock()
		d.forwarded.open = slices.DeleteFunc(d.forwarded.open, func(f *forwarded) bool { return f.ctx.Err() != nil })
		open := slices.Clone(d.forwarded.open)
		checking = len(open) > 0
		d.forwarded.checking = checking
		d.forwarded.Unlock()
		for _, f := range open {
			f.worse++
			if !d.hasBetterHost(f) {
				f.worse = 0
			} else if f.worse >= rerouteChecks {
				f.close()
			}
		}
	}
}

// hasBetterHost reports whether a connection's host is impaired, and a new connection would reach a
// healthy one or stay on this host.
func (d *Door) hasBetterHost(f *forwarded) bool {
	t := d.cfg.HostCluster.View().Tenant(f.tenant)
	if t == nil || d.cfg.Healthy(f.host) {
		return false
	}
	for _, tenantMember := range clusterstate.TenantMembers(t) {
		switch {
		case tenantMember.State != kvdpb.Seat_SEATED:
		case tenantMember.Host != d.cfg.Host:
			if d.cfg.Healthy(tenantMember.Host) {
				return true
			}
		default:
			if l := d.supervisor.tenantMember(f.tenant); l != nil && l.takingClients() != nil {
				return true
			}
		}
	}
	return false
}
