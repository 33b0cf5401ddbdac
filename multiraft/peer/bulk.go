package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/version"
)

// Metadata keys of every gRPC call between members. They detect a wrong cluster or a stale peer
// URL. Authentication is left to TLS.
const (
	metaCluster = "kvd-cluster"
	metaFrom    = "kvd-from"
	metaTo      = "kvd-to"
	// metaLevel is the highest compatibility level that the caller supports. The first release does
	// not send it.
	metaLevel = "kvd-level"
	// metaOrigin is the caller's origin, encoded as in the handshake.
	metaOrigin = "kvd-origin-bin"

	bulkWindow     = 4 << 20
	bulkConnWindow = 16 << 20

	bulkBackoff = 200 * time.Millisecond
)

type memberKey struct{}

// MemberFrom returns which member sent the gRPC call that ctx belongs to.
func MemberFrom(ctx context.Context) (member uint64, ok bool) {
	member, ok = ctx.Value(memberKey{}).(uint64)
	return member, ok
}

// bulk handles the gRPC traffic of the peer port. It has a server, which gets its connections from
// the peer listener, and one client connection per member.
type bulk struct {
	m        *Mesh
	server   *grpc.Server
	listener *handedListener

	mu struct {
		sync.Mutex
		serving bool
		closed  bool
		conns   map[uint64]*grpc.ClientConn
	}
}

func newBulk(m *Mesh) *bulk {
	b := &bulk{m: m, listener: &handedListener{conns: make(chan net.Conn), done: make(chan struct{})}}
	b.mu.conns = make(map[uint64]*grpc.ClientConn)
	options := []grpc.ServerOption{
		grpc.MaxRecvMsgSize(MaxFrame), grpc.MaxSendMsgSize(MaxFrame),
		grpc.InitialWindowSize(bulkWindow), grpc.InitialConnWindowSize(bulkConnWindow),
		grpc.InTapHandle(b.admit), grpc.Creds(handedOver{insecure.NewCredentials()}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: time.Second, PermitWithoutStream: true}),
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 10 * time.Second, Timeout: 10 * time.Second}),
		grpc.ConnectionTimeout(handshakeTimeout),
	}
	if m.cfg.Unknown != nil {
		options = append(options, grpc.UnknownServiceHandler(m.cfg.Unknown))
	}
	b.server = grpc.NewServer(options...)
	return b
}

func (b *bulk) start() {
	b.mu.Lock()
	b.mu.serving = true
	b.mu.Unlock()
	b.m.wg.Go(func() {
		// Serve returns only when the server is stopped, because this listener has no other errors.
		_ = b.server.Serve(b.listener)
	})
}

func (b *bulk) hand(c net.Conn) {
	if err := c.SetDeadline(time.Time{}); err != nil {
		_ = c.Close()
		return
	}
	select {
	case b.listener.conns <- c:
	case <-b.listener.done:
		_ = c.Close()
	}
}

func (b *bulk) close() {
	b.mu.Lock()
	b.mu.closed = true
	conns := b.mu.conns
	b.mu.conns = nil
	b.mu.Unlock()
	for _, c := range conns {
		_ = c.Close()
	}
	_ = b.listener.Close()
	b.server.Stop()
}

func (b *bulk) conn(to uint64) (*grpc.ClientConn, error) {
	if to == b.m.cfg.MemberID {
		return nil, ErrSelf
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.closed {
		return nil, ErrClosed
	}
	if c := b.mu.conns[to]; c != nil {
		return c, nil
	}
	id := []string{
		metaCluster, formatID(b.m.cfg.ClusterID), metaFrom, formatID(b.m.cfg.MemberID), metaTo, formatID(to),
		metaLevel, strconv.FormatUint(uint64(version.Newest), 10),
	}
	identify := func(ctx context.Context) context.Context {
		ctx = metadata.AppendToOutgoingContext(ctx, id...)
		return metadata.AppendToOutgoingContext(ctx, metaOrigin, string(appendOrigin(nil, b.m.origin())))
	}
	var c *grpc.ClientConn
	dial := func(ctx context.Context, _ string) (net.Conn, error) {
		// Calls wait for gRPC's first attempt to connect, but fail at once during the later ones.
		return b.m.dialBulk(ctx, b.m.remote(to), c.GetState() != connectivity.TransientFailure)
	}
	c, err := grpc.NewClient("passthrough:///member-"+formatID(to),
		// gRPC needs no TLS here, because dial sets it up with the same configuration as the mesh.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(dial), grpc.WithIdleTimeout(0), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MaxFrame), grpc.MaxCallSendMsgSize(MaxFrame)),
		grpc.WithInitialWindowSize(bulkWindow), grpc.WithInitialConnWindowSize(bulkConnWindow),
		grpc.WithConnectParams(grpc.ConnectParams{
			// The backoff is short, because dialBulk itself waits for the member to return.
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: bulkBackoff},
			MinConnectTimeout: handshakeTimeout,
		}),
		// Keep-alives only cover the loss of this one connection, for example in a firewall.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 10 * time.Second}),
		grpc.WithChainUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn,
			invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return invoke(identify(ctx), method, req, reply, cc, opts...)
		}),
		grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string,
			stream grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return stream(identify(ctx), desc, cc, method, opts...)
		}),
	)
	if err != nil {
		return nil, fmt.Errorf("peer: gRPC client of member %016x: %w", to, err)
	}
	b.mu.conns[to] = c
	return c, nil
}

func (b *bulk) disconnect(member uint64) {
	b.mu.Lock()
	c := b.mu.conns[member]
	delete(b.mu.conns, member)
	b.mu.Unlock()
	if c != nil {
		_ = c.Close()
	}
}

// admit accepts or rejects a call based on its header, before its message is read.
func (b *bulk) admit(ctx context.Context, call *tap.Info) (context.Context, error) {
	if slices.Contains(b.m.cfg.Open, call.FullMethodName) {
		return ctx, nil
	}
	from, err := b.check(ctx)
	if err != nil {
		return nil, err
	}
	return context.WithValue(ctx, memberKey{}, from), nil
}

// check validates the cluster ID, member IDs and compatibility level in a gRPC call's metadata, as
// Mesh.judge does for a handshake. It returns the caller's member ID.
func (b *bulk) check(ctx context.Context) (from uint64, err error) {
	md, _ := metadata.FromIncomingContext(ctx)
	cluster, err1 := parseID(md, metaCluster)
	from, err2 := parseID(md, metaFrom)
	to, err3 := parseID(md, metaTo)
	if err := errors.Join(err1, err2, err3); err != nil {
		return 0, status.Errorf(codes.Unauthenticated, "peer: %v", err)
	}
	h := hello{version: protocolVersion, cluster: cluster, from: from, to: to, level: levelOf(md)}
	if v := md.Get(metaOrigin); len(v) > 0 {
		h.origin = readOrigin([]byte(v[0]))
	}
	code, reason := b.m.judge(h)
	allowed := code == statusOK || code == statusNotReady
	if conn := connOf(ctx); allowed && conn != nil && conn.member.Load() != from {
		if err := b.m.certified(conn.Conn, from); err != nil {
			allowed, reason = false, err.Error()
		} else {
			conn.member.Store(from)
			b.m.remote(from).follower.accepted(conn.Conn)
		}
	}
	if !allowed {
		b.m.logRefusal(from, "incoming", reason)
		return 0, status.Errorf(codes.PermissionDenied, "peer: %s", reason)
	}
	return from, nil
}

func levelOf(md metadata.MD) version.Level {
	v := md.Get(metaLevel)
	if len(v) != 1 {
		return version.Level0
	}
	level, err := strconv.ParseUint(v[0], 10, 16)
	if err != nil {
		return version.Level0
	}
	return version.Level(level)
}

// handedOver implements the transport credentials of the peer gRPC server. It does no handshake,
// because the peer listener has already done TLS. Its only purpose is to let a call find its
// connection (see connOf).
type handedOver struct {
	credentials.TransportCredentials
}

type handedInfo struct {
	credentials.CommonAuthInfo
	conn *sniffedConn
}

// AuthType implements credentials.AuthInfo.
func (handedInfo) AuthType() string { return "peer" }

// ServerHandshake implements credentials.TransportCredentials.
func (handedOver) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	info := handedInfo{}
	info.conn, _ = conn.(*sniffedConn)
	return conn, info, nil
}

// Clone implements credentials.TransportCredentials.
func (c handedOver) Clone() credentials.TransportCredentials { return c }

func connOf(ctx context.Context) *sniffedConn {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	info, _ := p.AuthInfo.(handedInfo)
	return info.conn
}

func formatID(id uint64) string { return fmt.Sprintf("%016x", id) }

func parseID(md metadata.MD, key string) (uint64, error) {
	v := md.Get(key)
	if len(v) != 1 {
		return 0, fmt.Errorf("%d values of %s", len(v), key)
	}
	id, err := strconv.ParseUint(v[0], 16, 64)
	if err != nil {
		return 0, fmt.Errorf("%s is not an id", key)
	}
	return id, nil
}

// handedListener passes connections that the peer listener has accepted to the gRPC server.
type handedListener struct {
	conns chan net.Conn
	once  sync.Once
	done  chan struct{}
}

func (l *handedListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *handedListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

func (l *handedListener) Addr() net.Addr { return handedAddr{} }

type handedAddr struct{}

func (handedAddr) Network() string { return "peer" }
func (handedAddr) String() string  { return "peer" }

var _ reqctx.PeerAuthInfo = handedInfo{}

// TLSState returns the TLS state of a gRPC call's connection, or nil without TLS. The audit log
// uses it to record the certificate of a process that joins the cluster.
func (i handedInfo) TLSState() *tls.ConnectionState {
	if i.conn == nil {
		return nil
	}
	secure, ok := i.conn.Conn.(*tls.Conn)
	if !ok {
		return nil
	}
	return new(secure.ConnectionState())
}

// DialAsNonMember creates a gRPC connection to the peer port at url, for a process that is not a
// member yet. Only the methods in Config.Open are served on it. clientTLS is used for https and
// unixs URLs. The caller must close the connection.
func DialAsNonMember(url string, clientTLS *tls.Config) (*grpc.ClientConn, error) {
	if _, _, _, err := parseURL(url, clientTLS != nil); err != nil {
		return nil, err
	}
	c, err := grpc.NewClient("passthrough:///"+url,
		// Disable gRPC's own TLS, because dialURL sets up TLS itself. Connections between members
		// work the same way.
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return dialURL(ctx, url, netip.Addr{}, clientTLS)
		}),
		grpc.WithNoProxy(),
	)
	if err != nil {
		return nil, fmt.Errorf("peer: gRPC client of %s: %w", url, err)
	}
	return c, nil
}
