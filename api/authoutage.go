package api

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard/ownership"
)

// After a network partition heals, a member may catch up on the shards' writes before it learns
// that a permission was revoked. The code in this file prevents the member from sending those
// writes to a user who has lost access to them.

const (
	// confirmRetry is the pause between two attempts to confirm with the sequencer, after an
	// outage, that this member's users and roles are current.
	confirmRetry = 100 * time.Millisecond
	// confirmTimeout is how long a response is delayed if its data may be newer than this member's
	// copy of the users and roles. The risk is that a partition has just healed, and new data has
	// arrived ahead of a permission change. In that case, the sequencer becomes reachable too. So
	// if the sequencer stays unreachable for this long, the partition has not healed, and the data
	// is safe to send.
	confirmTimeout = 3 * time.Second
)

// outage is a period in which this member cannot be sure that its users and roles are current. The
// member periodically confirms them with the sequencer. An outage begins when a confirmation fails,
// and ends when one succeeds. It deliberately begins seconds before quorum counts as lost, so that
// it also covers short partitions.
type outage struct {
	// before and after are the version numbers of the users and roles at the start and at the end
	// of the outage. The field after is valid only once the channel o.over is closed.
	before, after uint64
	// These channels mark the phases of the outage. The channel measured is closed once o.revision
	// is set. The channel regained is closed when the sequencer responds again. The channel over is
	// closed when the outage ends.
	measured, regained, over chan struct{}
	// revision is the highest revision that clients may read with the permissions from before the
	// outage.
	revision atomic.Int64
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// outageGuard tracks the periods (outages) in which this member cannot confirm with the sequencer
// that its users and roles are current.
type outageGuard struct {
	auth *auth.Service
	// revision returns the largest revision that this member has applied.
	revision func() int64
	// spawn runs a function in the background, with a context that ends when the server stops.
	spawn func(func(context.Context))
	// last is the most recent outage, or nil if there has been none.
	last atomic.Pointer[outage]
}

// guardOutages creates and starts the server's outageGuard.
func (s *Server) guardOutages() *outageGuard {
	g := &outageGuard{
		auth:     s.cfg.Auth,
		revision: func() int64 { return s.cfg.Store.Report().Revision },
		spawn:    func(f func(context.Context)) { s.wg.Go(func() { f(s.ctx) }) },
	}
	g.spawn(g.run)
	return g
}

// run records each loss and recovery of contact with the sequencer, until ctx is canceled.
func (g *outageGuard) run(ctx context.Context) {
	for ctx.Err() == nil {
		isolated, changed := g.auth.Isolated()
		g.setIsolated(isolated)
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func (g *outageGuard) setIsolated(lost bool) {
	last := g.last.Load()
	switch {
	case !lost && last != nil && !isClosed(last.regained):
		close(last.regained)
	case lost && (last == nil || isClosed(last.regained)) && !g.auth.Off():
		next := &outage{before: g.auth.Rules().Version(), measured: make(chan struct{}), regained: make(chan struct{}), over: make(chan struct{})}
		if last != nil && !isClosed(last.over) {
			next.before = last.before
		}
		g.last.Store(next)
		g.spawn(func(ctx context.Context) { g.follow(ctx, next) })
	}
}

// follow records the revision at the start of an outage. It then waits until the sequencer responds
// and has confirmed this member's users and roles, and marks the outage as over.
func (g *outageGuard) follow(ctx context.Context, o *outage) {
	o.revision.Store(g.revision())
	close(o.measured)
	select {
	case <-o.regained:
	case <-ctx.Done():
		return
	}
	record := func(ctx context.Context) error { o.after = auth.Version(ctx); return nil }
	for g.auth.RunConfirmed(ctx, (*auth.Caller).Anybody, record) != nil {
		if !timeutil.Sleep(ctx, confirmRetry) {
			return
		}
	}
	close(o.over)
}

// checkRead decides whether a serializable read may return data of the given revision. It may block
// while this member has no contact with the sequencer. It returns ownership.ErrOldAuth if users or
// roles have changed since the read's permission check.
func (g *outageGuard) checkRead(ctx context.Context, revision int64) error {
	o := g.last.Load()
	if o == nil || !reqctx.AllowedWithoutQuorum(ctx) || g.auth.Off() {
		return nil
	}
	if !isClosed(o.over) {
		if err := o.awaitRevision(revision); err != nil {
			return err
		}
	}
	if auth.Version(ctx) != g.auth.Rules().Version() {
		return ownership.ErrOldAuth
	}
	return nil
}

// awaitRevision waits until clients may read data of the given revision, but for at most
// confirmTimeout. It deliberately takes no context, so that the wait completes even if the client
// gives up. The completed wait marks the revision as readable, so the client's retry succeeds.
func (o *outage) awaitRevision(revision int64) error {
	timer := time.NewTimer(confirmTimeout)
	defer timer.Stop()
	for measured := o.measured; revision > o.revision.Load(); measured = nil {
		select {
		case <-measured:
		case <-o.over:
			return nil
		case <-timer.C:
			if isClosed(o.regained) {
				return rpctypes.ErrGRPCNoLeader
			}
			syncutil.RaiseAtomic(&o.revision, revision)
			return nil
		}
	}
	return nil
}

// outageRouter is a Router that delays or rejects serializable reads while this member's users and
// roles may be outdated. See outageGuard.checkRead.
type outageRouter struct {
	Router
	guard *outageGuard
}

func (r outageRouter) Do(ctx context.Context, req proto.Message, raw []byte) (router.Response, error) {
	res, err := r.Router.Do(ctx, req, raw)
	if m, ok := req.(*pb.RangeRequest); err != nil || !ok || !m.Serializable {
		return res, err
	}
	if err = r.guard.checkRead(ctx, res.Revision); err == nil {
		return res, nil
	}
	res.Body.Free()
	return router.Response{}, err
}

func (r outageRouter) RangeStream(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	first := true
	return r.Router.RangeStream(ctx, req, func(m *pb.RangeResponse) error {
		// Check only the first response against outdated permissions. If this member serves the
		// read locally, there is only one response. If there are more, the read has already
		// contacted the sequencer.
		if first && req.Serializable && m.Header != nil {
			if err := r.guard.checkRead(ctx, m.Header.Revision); err != nil {
				return err
			}
		}
		first = false
		return send(m)
	})
}

// outageStream is a watch stream that delays its events while this member cannot confirm that its
// users and roles are current (an outage). After the outage, the stream continues only if no user
// or role has changed in the meantime.
type outageStream struct {
	grpc.ServerStream
	guard *outageGuard
	// opened is the version of the users and roles when the stream was opened.
	opened uint64
	// checked is the most recent outage (loss of contact with the sequencer) that this stream can
	// ignore. Either the stream's permissions were checked after that outage, or the outage ended
	// before the stream was opened.
	checked *outage
}

func (g *outageGuard) wrapWatch(ss grpc.ServerStream) *outageStream {
	s := &outageStream{ServerStream: ss, guard: g}
	if last := g.last.Load(); last != nil && isClosed(last.over) {
		s.checked = last
	}
	s.opened = g.auth.Rules().Version()
	return s
}

func (s *outageStream) SendMsg(m any) error {
	if last := s.guard.last.Load(); last != s.checked {
		if w, ok := m.(*codec.Watch); !ok || len(w.Events) > 0 {
			select {
			case <-last.over:
			case <-s.Context().Done():
				return context.Cause(s.Context())
			}
			if last.after != last.before && last.after != s.opened {
				return rpctypes.ErrGRPCNoLeader
			}
			s.checked = last
		}
	}
	return s.ServerStream.SendMsg(m)
}

// snapshotStream checks the caller's permission a second time, just before it sends the first
// response. The first check may have run without quorum, against outdated users and roles, and
// quorum may have returned since. The snapshot's revision is fixed by the first response, so no
// later check is needed.
type snapshotStream struct {
	grpc.ServerStream
	recheck func() error
}

func (a *authorizer) wrapSnapshot(ss grpc.ServerStream, p *feature.Permission) grpc.ServerStream {
	return snapshotStream{ss, sync.OnceValue(func() error {
		ctx, cancel := context.WithTimeout(ss.Context(), confirmTimeout)
		defer cancel()
		check := func(c *auth.Caller) error { return p.Check(c, nil) }
		err := a.Auth.RunConfirmed(ctx, check, doNothing)
		if !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, rpctypes.ErrGRPCTimeout) {
			return err
		}
		return a.Auth.RunConfirmed(reqctx.AllowWithoutQuorum(ss.Context()), check, doNothing)
	})}
}

func (s snapshotStream) SendMsg(m any) error {
	if err := s.recheck(); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}
