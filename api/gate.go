package api

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/internal/feature"
)

// leaderlessTicks is how many election timeouts a stream outlives the last
// leader; new requests are refused at once. As in etcd.
const leaderlessTicks = 3

const wayOut = "; see \"When a majority is lost\" in docs/recovery.md"

var (
	// errNoMajority refuses what needs the other members.
	errNoMajority = advised(rpctypes.ErrGRPCNoLeader, "quorum is lost: this member reaches no majority of the cluster"+wayOut)
	// errMajorityLost ends what was under way.
	errMajorityLost = advised(rpctypes.ErrGRPCTimeout,
		"quorum was lost: this member has lost the majority of the cluster, so the outcome of the request is unknown"+wayOut)
)

var advised = feature.WithAdvice

// gate keeps requests from waiting for a leader that does not come.
//
//   - Those that ask for one (clientv3.WithRequireLeader) are refused while there is none.
//   - Once there has been none for leaderlessTicks, so is all that needs other members, and what is
//     under way ends: requests, the streams of those that asked for a leader, and keep-alives.
//   - What this member can answer alone it answers. Watches that asked for no leader, and who waits
//     for a lock or an election, go on waiting, as in etcd: they go on when a leader comes back.
//   - While the member is cut off from the owner of a shard, its watch streams fail with
//     Unavailable, so that clients resume them on another member.
//
// Requests of the KV service that are under way end by the router's own limit.
type gate struct {
	cluster  Cluster
	policies policies
	// lost tells that there has been no leader for so long.
	lost atomic.Bool
	mu   struct {
		sync.Mutex
		tied map[*tied]struct{}
		// cutOff is why this member cannot reach a shard's owner, or nil. watches are the open
		// watch streams.
		cutOff  error
		watches map[*tied]struct{}
	}
}

// tied is a call that ends with the leader.
type tied struct {
	// cause is its error then.
	cause  error
	cancel context.CancelCauseFunc
}

func newGate(cluster Cluster, p policies) *gate {
	g := &gate{cluster: cluster, policies: p}
	g.mu.tied = make(map[*tied]struct{})
	g.mu.watches = make(map[*tied]struct{})
	return g
}

func wantsLeader(ctx context.Context) bool {
	v := metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)
	return len(v) > 0 && v[0] == rpctypes.MetadataHasLeader
}

// alone tells whether this member has lost the majority.
func (g *gate) alone() bool { return g.lost.Load() && g.cluster.SequencerMember() == 0 }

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
		return errNoMajority
	}
	return nil
}

// availability returns the availability of a request, which is that of its method unless the
// client asks for a local read.
func availability(req any, ofMethod feature.Availability) feature.Availability {
	if r, ok := req.(*pb.RangeRequest); ok && r.Serializable {
		return feature.OnLearners
	}
	if r, ok := req.(*pb.MemberListRequest); ok && !r.Linearizable {
		return feature.WithoutQuorum
	}
	return ofMethod
}

// tie makes a context that ends when the majority is lost, with cause.
func (g *gate) tie(ctx context.Context, cause error) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	b := &tied{cause: cause, cancel: cancel}
	g.mu.Lock()
	g.mu.tied[b] = struct{}{}
	g.mu.Unlock()
	return ctx, func() {
		g.mu.Lock()
		delete(g.mu.tied, b)
		g.mu.Unlock()
		cancel(nil)
	}
}

// patient tells whether a method waits for other clients, as long as it takes.
func patient(method string) bool {
	return strings.HasPrefix(method, "/v3lockpb.") || strings.HasPrefix(method, "/v3electionpb.")
}

func (g *gate) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	a := availability(req, g.policies.of(info.FullMethod).Availability)
	if err := g.check(ctx, a); err != nil {
		return nil, err
	}
	if a != feature.WithQuorum || patient(info.FullMethod) {
		return handler(ctx, req)
	}
	ctx, done := g.tie(ctx, errMajorityLost)
	defer done()
	resp, err := handler(ctx, req)
	if err != nil && errors.Is(context.Cause(ctx), errMajorityLost) {
		return nil, errMajorityLost
	}
	return resp, err
}

// tiedStream is a stream whose context ends with the leader.
type tiedStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s *tiedStream) Context() context.Context { return s.ctx }

func (g *gate) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if err := g.check(ss.Context(), g.policies.of(info.FullMethod).Availability); err != nil {
		return err
	}
	if info.FullMethod == pb.Watch_Watch_FullMethodName {
		ctx, done, err := g.admitWatch(ss.Context())
		if err != nil {
			return err
		}
		defer done()
		ss = &tiedStream{ServerStream: ss, ctx: ctx}
	}
	cause := rpctypes.ErrGRPCNoLeader
	if !wantsLeader(ss.Context()) {
		if info.FullMethod != pb.Lease_LeaseKeepAlive_FullMethodName {
			return handler(srv, ss)
		}
		cause = errNoMajority
	}
	ctx, done := g.tie(ss.Context(), cause)
	defer done()
	return handler(srv, &tiedStream{ServerStream: ss, ctx: ctx})
}

// run looks for a leader every tick until ctx ends.
func (g *gate) run(ctx context.Context, every time.Duration, log *zap.Logger) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	missing := 0
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		if g.cluster.SequencerMember() != 0 {
			if missing = 0; g.lost.Swap(false) {
				log.Info("the cluster has a leader again")
			}
			continue
		}
		if missing++; missing < leaderlessTicks {
			continue
		}
		if !g.lost.Swap(true) {
			log.Warn("quorum is lost: this member reaches no majority of the cluster, and serves only requests that need no quorum" +
				wayOut)
		}
		g.end()
	}
}

// end ends all that is tied to a leader.
func (g *gate) end() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for b := range g.mu.tied {
		b.cancel(b.cause)
	}
}
