package api

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// leaderlessTicks is how many election timeouts without a leader count as loss of quorum, as in
// etcd.
const leaderlessTicks = 3

const recoveryHint = "; see \"When a majority is lost\" in docs/recovery.md"

var (
	// After quorum is lost, errNoMajority rejects new requests, and errMajorityLost ends the
	// requests that are in progress.
	errNoMajority   = advised(rpctypes.ErrGRPCNoLeader, "quorum is lost: this member cannot reach a majority of the members"+recoveryHint)
	errMajorityLost = advised(rpctypes.ErrGRPCTimeout,
		"quorum was lost: this member has lost the majority of the cluster, so the outcome of the request is unknown"+recoveryHint)
	// errRemoved replaces errNoMajority on a removed member, whose cluster needs no recovery.
	errRemoved = advised(rpctypes.ErrGRPCNoLeader, "this member was removed from the cluster: use another endpoint")
)

// advised attaches an explanation to one of etcd's errors. It is short for admission.WithAdvice.
var advised = admission.WithAdvice

// gate keeps requests from waiting indefinitely for a leader.
//
//   - While there is no leader, calls made with clientv3.WithRequireLeader are rejected.
//   - After leaderlessTicks election timeouts without a leader, all calls that need quorum are
//     rejected. Unary calls, keep-alives and WithRequireLeader streams in progress are canceled.
//   - Calls that need no other member are still served.
//   - As in etcd, watches without WithRequireLeader, and calls that wait for a lock or an election,
//     stay open. They continue when there is a leader again.
//   - While the member cannot reach the owner of a shard, its watch streams fail with Unavailable,
//     so that clients resume them on another member.
//   - After a migration has replaced the cluster, linearizable reads and watch streams fail.
//
// KV requests that are in progress end at the router's own timeout.
type gate struct {
	cluster     Cluster
	replacement Replacement
	policies    policies
	// onQuorum holds the callbacks to run whenever quorum is lost or regained.
	onQuorum []func(lost bool)
	// removed is Config.Removed.
	removed func() bool
	// lost is true once there has been no leader for leaderlessTicks election timeouts.
	lost atomic.Bool
	// restricted is set if the server has started before the member was ready. open closes ready
	// once the member is ready.
	restricted atomic.Bool
	ready      chan struct{}
	open       func()
	// checks has the time of the last check for a leader, and the number of consecutive checks that
	// found none.
	checks struct {
		sync.Mutex
		last       time.Time
		leaderless int
	}
	mu struct {
		sync.Mutex
		calls map[*pendingCall]struct{}
		// cutOff is the reason why this member cannot reach a shard's owner, or nil if it reaches
		// all owners. watches holds the open watch streams, which are canceled when cutOff is set.
		cutOff  error
		watches map[*pendingCall]struct{}
	}
}

// pendingCall is a gRPC call in progress that can be canceled when quorum is lost or a shard's
// owner becomes unreachable.
type pendingCall struct {
	// cause is the error that the call fails with when quorum is lost.
	cause error
	// stale is set if the client accepts stale data.
	stale  bool
	cancel context.CancelCauseFunc
}

func newGate(cluster Cluster, p policies, removed func() bool, onQuorum ...func(lost bool)) *gate {
	g := &gate{cluster: cluster, policies: p, removed: removed, onQuorum: onQuorum, ready: make(chan struct{})}
	g.open = sync.OnceFunc(func() { close(g.ready) })
	g.mu.calls = make(map[*pendingCall]struct{})
	g.mu.watches = make(map[*pendingCall]struct{})
	return g
}

func wantsLeader(ctx context.Context) bool {
	v := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)
	return len(v) > 0 && v[0] == rpctypes.MetadataHasLeader
}

// alone reports whether this member has lost quorum.
func (g *gate) alone() bool { return g.lost.Load() && g.cluster.SequencerMember() == 0 }

// noLeader returns the error for a call that needs a leader while this member has none.
func (g *gate) noLeader() error {
	if g.removed() {
		return errRemoved
	}
	return errNoMajority
}

// awaitReady holds back a call that needs a ready member. It fails if there is no leader, because
// the member then cannot become ready. A member that has not caught up serves no keys, even
// serializably.
func (g *gate) awaitReady(ctx context.Context, method string) error {
	if !g.restricted.Load() || isClosed(g.ready) {
		return nil
	}
	service, _ := serviceOf(method)
	if g.policies.of(method).Availability != feature.WithQuorum && !selfChecking[service] {
		return nil
	}
	if g.cluster.SequencerMember() == 0 {
		return g.noLeader()
	}
	ctx, done := g.track(ctx, g.mu.calls, g.noLeader())
	defer done()
	select {
	case <-g.ready:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// onceReady closes the connections that divert would pass to a tenant, until the member is ready.
// The tenants have not started before, so their names would count as unknown.
func (g *gate) onceReady(divert func(string) clientport.Destination) func(string) clientport.Destination {
	if divert == nil {
		return nil
	}
	return func(name string) clientport.Destination {
		ready := isClosed(g.ready)
		if to := divert(name); to == nil || ready {
			return to
		}
		return closer{}
	}
}

// closer is a clientport.Destination that closes every connection.
type closer struct{}

func (closer) TLS(*tls.Config) (*tls.Config, error) {
	return nil, errors.New("the member is not ready")
}
func (closer) Take(conn net.Conn, _ bool) { _ = conn.Close() }

// check rejects a call that a learner does not serve, or that needs a leader while there is none.
func (g *gate) check(ctx context.Context, a feature.Availability) error {
	switch {
	case a != feature.OnLearners && g.cluster.Learner():
		return rpctypes.ErrGRPCNotSupportedForLearner
	case g.cluster.SequencerMember() != 0:
		return nil
	case wantsLeader(ctx):
		return rpctypes.ErrGRPCNoLeader
	case a == feature.WithQuorum && g.lost.Load():
		return g.noLeader()
	}
	return nil
}

// admitKV performs the interceptors' checks for the KV handlers, which bypass them. All KV methods
// wait for a ready member alike.
func (g *gate) admitKV(ctx context.Context, req any) error {
	if err := g.awaitReady(ctx, pb.KV_Range_FullMethodName); err != nil {
		return err
	}
	return g.check(ctx, availability(req, feature.WithQuorum))
}

// availability returns whether a request needs quorum, and whether learners serve it. Serializable
// ranges and non-linearizable member lists need no quorum. All other requests get ofMethod, the
// default for their gRPC method.
func availability(req any, ofMethod feature.Availability) feature.Availability {
	if r, ok := req.(*pb.RangeRequest); ok && r.Serializable {
		return feature.OnLearners
	}
	if r, ok := req.(*pb.MemberListRequest); ok && !r.Linearizable {
		return feature.WithoutQuorum
	}
	return ofMethod
}

// track adds a call to the given set, which is g.mu.calls or g.mu.watches. It returns a cancelable
// context for the call, and a function that removes the call from the set.
func (g *gate) track(ctx context.Context, in map[*pendingCall]struct{}, cause error) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	b := &pendingCall{cause: cause, stale: reqctx.AcceptsStale(ctx), cancel: cancel}
	g.mu.Lock()
	in[b] = struct{}{}
	g.mu.Unlock()
	return ctx, func() {
		g.mu.Lock()
		delete(in, b)
		g.mu.Unlock()
		cancel(nil)
	}
}

// waitsForClients reports whether a method can wait for other clients indefinitely.
func waitsForClients(method string) bool {
	return strings.HasPrefix(method, "/v3lockpb.") || strings.HasPrefix(method, "/v3electionpb.")
}

func (g *gate) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	if g.alone() && hasFallback(ctx, info.FullMethod) && g.check(ctx, feature.WithoutQuorum) == nil {
		return g.serveAlone(ctx, req, handler)
	}
	if err := g.awaitReady(ctx, info.FullMethod); err != nil {
		return nil, err
	}
	a := availability(req, g.policies.of(info.FullMethod).Availability)
	if err := g.check(ctx, a); err != nil {
		return nil, err
	}
	if a != feature.WithQuorum || waitsForClients(info.FullMethod) {
		return handler(ctx, req)
	}
	ctx, done := g.track(ctx, g.mu.calls, errMajorityLost)
	defer done()
	resp, err := handler(ctx, req)
	if err != nil && errors.Is(context.Cause(ctx), errMajorityLost) {
		return nil, errMajorityLost
	}
	return resp, err
}

// trackedStream is a server stream with a cancelable context, so that the server can end the
// stream, for example when quorum is lost.
type trackedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *trackedStream) Context() context.Context { return s.ctx }

func (g *gate) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if err := g.awaitReady(ss.Context(), info.FullMethod); err != nil {
		return err
	}
	if err := g.check(ss.Context(), g.policies.of(info.FullMethod).Availability); err != nil {
		return err
	}
	if info.FullMethod == pb.Watch_Watch_FullMethodName {
		ctx, done, err := g.admitWatch(ss.Context())
		if err != nil {
			return err
		}
		defer done()
		ss = &trackedStream{ServerStream: ss, ctx: ctx}
	}
	cause := rpctypes.ErrGRPCNoLeader
	if !wantsLeader(ss.Context()) {
		if info.FullMethod != pb.Lease_LeaseKeepAlive_FullMethodName {
			return handler(srv, ss)
		}
		cause = g.noLeader()
	}
	ctx, done := g.track(ss.Context(), g.mu.calls, cause)
	defer done()
	return handler(srv, &trackedStream{ServerStream: ss, ctx: ctx})
}

// run periodically checks whether the cluster has a leader or was replaced, until ctx is canceled.
func (g *gate) run(ctx context.Context, every time.Duration, log *zap.Logger) {
	for range timeutil.EveryAfter(ctx, every) {
		g.checkLeader(0, log)
		if err := g.replacement.Replaced(); err != nil {
			g.endWatches(err)
		}
	}
}

// endWatches cancels the watch streams, except those whose clients accept stale data.
func (g *gate) endWatches(cause error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for w := range g.mu.watches {
		if !w.stale {
			w.cancel(cause)
		}
	}
}

// isLinearizableRead reports whether a request must fail once the cluster has been replaced. The
// fence rejects all other transactions.
func isLinearizableRead(req any) bool {
	r, isRange := req.(*pb.RangeRequest)
	txn, isTxn := req.(*pb.TxnRequest)
	return isRange && !r.Serializable || isTxn && check.ReadOnly(txn)
}

// checkLeader checks whether the cluster has a leader, unless the last check is more recent than
// minAge. After leaderlessTicks checks without a leader, it marks quorum as lost and cancels the
// calls that need a leader.
func (g *gate) checkLeader(minAge time.Duration, log *zap.Logger) {
	g.checks.Lock()
	defer g.checks.Unlock()
	if time.Since(g.checks.last) < minAge {
		return
	}
	g.checks.last = time.Now()
	if g.cluster.SequencerMember() != 0 {
		g.checks.leaderless = 0
		if g.setLost(false) {
			log.Info("the cluster has a leader again")
		}
		return
	}
	if g.checks.leaderless++; g.checks.leaderless < leaderlessTicks {
		return
	}
	if g.setLost(true) && !g.removed() {
		log.Warn("quorum is lost: this member cannot reach a majority of the members, and serves only requests that need no quorum" +
			recoveryHint)
	}
	g.end()
}

// setLost records whether quorum is lost, and reports whether that is a change.
func (g *gate) setLost(lost bool) bool {
	if g.lost.Swap(lost) == lost {
		return false
	}
	for _, f := range g.onQuorum {
		f(lost)
	}
	return true
}

// end cancels all calls that need a leader.
func (g *gate) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for b := range g.mu.calls {
		b.cancel(b.cause)
	}
}

// errLoginWithoutQuorum is returned while quorum is lost, if a login does not match this member's
// local copy of the users. That copy may be outdated, so the error is "no leader", which makes the
// client try another member.
var errLoginWithoutQuorum = advised(rpctypes.ErrGRPCNoLeader,
	"quorum is lost, and the user name or password does not match this member's copy of the users"+recoveryHint)

// hasFallback reports whether a call that normally needs quorum is served from this member's own
// state once quorum is lost. An operator needs these calls to diagnose the loss.
func hasFallback(ctx context.Context, method string) bool {
	return method == pb.Auth_Authenticate_FullMethodName ||
		method == kvdpb.ShardAdmin_Settings_FullMethodName && reqctx.AcceptsStale(ctx)
}

// serveAlone serves a call from this member's own state while quorum is lost. It is used only for
// calls for which hasFallback is true.
func (g *gate) serveAlone(ctx context.Context, req any, handler grpc.UnaryHandler) (any, error) {
	resp, err := handler(reqctx.AllowWithoutQuorum(ctx), req)
	switch {
	case errors.Is(err, rpctypes.ErrGRPCAuthFailed):
		return nil, errLoginWithoutQuorum
	case errors.Is(err, rpctypes.ErrGRPCNoLeader):
		return nil, g.noLeader()
	}
	return resp, err
}

// SetCutOff tells the server that this member cannot reach the owner of a shard that other members
// can reach. A nil reason means that all owners are reachable again. While a reason is set, /health
// and /readyz fail, and watch streams are closed.
func (s *Server) SetCutOff(reason error) {
	switch was := s.gate.setCutOff(reason); {
	case reason != nil && !was:
		s.cfg.Logger.Warn("this member is unhealthy and ends its watches", zap.Error(reason))
	case reason == nil && was:
		s.cfg.Logger.Info("this member is no longer cut off from a shard's owner")
	}
}

func (g *gate) setCutOff(reason error) (was bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	was, g.mu.cutOff = g.mu.cutOff != nil, nil
	if reason != nil {
		g.mu.cutOff = status.Error(codes.Unavailable, "kvd: "+reason.Error())
		for w := range g.mu.watches {
			w.cancel(g.mu.cutOff)
		}
	}
	return was
}

func (g *gate) cutOff() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.cutOff
}

// admitWatch registers a new watch stream. It returns a context that is canceled when this member
// becomes unable to reach a shard's owner (see Server.SetCutOff), or an error if that is already
// the case.
func (g *gate) admitWatch(ctx context.Context) (_ context.Context, done func(), _ error) {
	// A watch needs no quorum, so confirm only a replacement that this member already knows of.
	if g.replacement.Replaced() != nil {
		if err := g.replacement.CheckRead(ctx); err != nil {
			return nil, nil, err
		}
	}
	ctx, done = g.track(ctx, g.mu.watches, nil)
	// Register the stream before this check. A concurrent setCutOff then either cancels the stream,
	// or has already set the error that is read here.
	if err := g.cutOff(); err != nil {
		done()
		return nil, nil, err
	}
	return ctx, done, nil
}
