package server

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file enforces rate limits across all members. It passes the configured limits to
// package admission/limit on each member, and divides each limit among the members according to
// their demand.
//
// While its clients use a limit, a member asks the sequencer's member for its share four times per
// second. Otherwise it sends nothing. A member keeps its share until it receives a new one, no
// matter which members are down.

// queryTimeout limits a request for this member's shares of the rate limits.
const queryTimeout = time.Second

// rateLimitsConfig configures rateLimits. All fields are required.
type rateLimitsConfig struct {
	// Member is this member's id.
	Member uint64
	View   func() *clusterstate.View
	// Sequencer returns the ID of the member that runs the sequencer, or 0 if there is none. That
	// member divides the rate limits among all members.
	Sequencer func() uint64
	// Conn returns a connection to another member.
	Conn func(member uint64) grpc.ClientConnInterface
}

// rateLimits enforces the cluster's rate limits on one member.
type rateLimits struct {
	kvdpb.UnimplementedLimitsServer
	cfg     rateLimitsConfig
	limiter *limit.Limiter

	mu struct {
		sync.Mutex
		division limit.Division
	}
	// told is the last cluster state view whose limits were passed to the limiter. The mutex
	// telling guards it and serializes those updates.
	told    *clusterstate.View
	telling sync.Mutex
	// imposed is the rate limit that the host cluster sets for this tenant. It is nil if there is
	// none, or if the cluster is not a tenant.
	imposed atomic.Pointer[kvdpb.Limit]
}

// newRateLimits returns the rate limits of a member. The caller must pass each new cluster state to
// Changed, call Run, and register the Limits gRPC service.
func newRateLimits(cfg rateLimitsConfig) *rateLimits {
	return &rateLimits{cfg: cfg, limiter: limit.New()}
}

// Limiter returns the limiter for this member's client requests.
func (l *rateLimits) Limiter() *limit.Limiter { return l.limiter }

// Changed applies the rate limits in v. Call it whenever the cluster state changes.
func (l *rateLimits) Changed(v *clusterstate.View) {
	l.telling.Lock()
	defer l.telling.Unlock()
	if l.told == nil || !clusterstate.SameLimits(l.told, v) {
		l.applyLocked(v)
	}
}

// Impose sets a rate limit from outside the cluster, as the host cluster does for a tenant. The
// cluster cannot change it, and it overrides a cluster limit of the same name. nil removes the
// imposed limit.
func (l *rateLimits) Impose(one *kvdpb.Limit) {
	l.telling.Lock()
	defer l.telling.Unlock()
	l.imposed.Store(one)
	l.applyLocked(l.cfg.View())
}

// Imposed returns the limit that was last passed to Impose.
func (l *rateLimits) Imposed() *kvdpb.Limit { return l.imposed.Load() }

func (l *rateLimits) applyLocked(v *clusterstate.View) {
	l.told = v
	all := v.Limits()
	if imposed := l.imposed.Load(); imposed != nil {
		all = append(slices.DeleteFunc(slices.Clone(all), func(own *kvdpb.Limit) bool { return own.Name == imposed.Name }), imposed)
	}
	l.limiter.Set(all, len(v.Members))
}

// Run adjusts this member's shares to its clients' demand, until ctx is canceled.
func (l *rateLimits) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.limiter.Begun():
		}
		tick := time.NewTicker(limit.Every)
		for !l.round(ctx) {
			select {
			case <-ctx.Done():
			case <-tick.C:
			}
		}
		tick.Stop()
	}
}

// round sends one request to the member that runs the sequencer. The request reports this member's
// demand, and the response assigns this member its portion of each cluster-wide rate limit. round
// returns true if no further request is needed until a client's request counts against a rate limit
// again.
func (l *rateLimits) round(ctx context.Context) (rests bool) {
	needs, rests := l.limiter.Measure(time.Now())
	if ctx.Err() != nil {
		return true
	}
	if len(needs) == 0 {
		return rests
	}
	request := &kvdpb.LimitShareRequest{MemberId: l.cfg.Member, Needs: needs}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var told *kvdpb.LimitShareResponse
	var err error
	switch at := l.cfg.Sequencer(); at {
	case 0:
		return rests
	case l.cfg.Member:
		told, err = l.Share(ctx, request)
	default:
		told, err = kvdpb.NewLimitsClient(l.cfg.Conn(at)).Share(ctx, request)
	}
	if err == nil { // after an error, keep this member's previous shares of the rate limits
		l.limiter.SetShares(told.Shares)
	}
	return rests
}

// Share implements kvdpb.LimitsServer.
func (l *rateLimits) Share(_ context.Context, req *kvdpb.LimitShareRequest) (*kvdpb.LimitShareResponse, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, view, resp := time.Now(), l.cfg.View(), &kvdpb.LimitShareResponse{}
	for _, need := range req.Needs {
		one := l.imposed.Load()
		if one.GetName() != need.Name {
			one = view.Limit(need.Name)
		}
		if one != nil {
			share := l.mu.division.Share(now, req.MemberId, one, limit.AmountOf(need))
			resp.Shares = append(resp.Shares, share.Message(need.Name))
		}
	}
	return resp, nil
}

// openLimits builds the component that divides the rate limits among the members.
func (c *service) openLimits() {
	c.limits = newRateLimits(rateLimitsConfig{
		Member: c.Identity.Member, View: c.Placement.View, Sequencer: c.Placement.SequencerMember,
		Conn: func(to uint64) grpc.ClientConnInterface { return c.Calls.To(to) },
	})
	c.Calls.RegisterService(&kvdpb.Limits_ServiceDesc, c.limits)
	c.OnClose(c.Placement.Subscribe(c.limits.Changed))
}

// listLimits lists the cluster's rate limits, and for a tenant the limit that its hosts impose.
func (c *service) listLimits(ctx context.Context, req *kvdpb.LimitsRequest) (*kvdpb.LimitsResponse, error) {
	return c.insight.Limits(ctx, req, c.limits.Imposed())
}
