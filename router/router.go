package router

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard/coordinator"
)

// Router routes requests to shards. It is safe for concurrent use.
type Router struct {
	cfg    Config
	tasks  *tasks
	links  *link.Set
	server peerServer
	// shardClient delivers single-shard requests. The components below build on it, and none of
	// them refers back to the Router.
	shardClient *shardClient
	reads       *reader
	stale       *staleReader
	txns        *transactions
	announcer   *announcer
	renewals    *renewals
}

// New returns a router. The caller must register its gRPC services (Register), and report incoming
// frames (HandleFrame), lost connections (PeerDown) and range map changes (MapChanged). The caller
// must also close it.
func New(cfg Config) *Router {
	cfg.ResolveInterval = cmp.Or(cfg.ResolveInterval, time.Second)
	r := &Router{cfg: cfg, tasks: newTasks()}
	r.links = link.NewSet(cfg.Mesh, r.tasks.run)
	r.shardClient = &shardClient{cfg: &r.cfg, ctx: r.tasks.ctx, routes: newRoutes(cfg.Placement.Map), waits: newShardWaits(), links: r.links, tasks: r.tasks}
	r.shardClient.flight.New = func() any { return newFlight() }
	r.shardClient.routes.ownerChanged = cfg.OwnerLearned
	r.announcer = &announcer{sc: r.shardClient, unsent: map[uint64][]*kvdpb.AnnouncedClaim{}}
	r.renewals = &renewals{sc: r.shardClient, next: map[renewalRoute]*renewal{}}
	r.stale = &staleReader{cfg: &r.cfg, shardClient: r.shardClient, table: newResolvedTable()}
	r.reads = &reader{cfg: &r.cfg, shardClient: r.shardClient, stale: r.stale, copies: &copies{cfg: &r.cfg}, near: &nearCopies{cfg: &r.cfg}}
	r.txns = &transactions{shardClient: r.shardClient, reads: r.reads, tasks: r.tasks}
	r.txns.coordinator = coordinator.New(coordinator.Config{
		Ctx: r.tasks.ctx, Member: cfg.Member, Cluster: owners{r.shardClient}, Sequencer: cfg.Sequencer,
		Timeout: cfg.RequestTimeout, Election: cfg.Election,
	})
	r.shardClient.execute = r.txns.execute
	r.server = peerServer{cfg: &r.cfg, tasks: r.tasks, txns: r.txns}
	if cfg.ResolveInterval > 0 {
		r.tasks.run(r.stale.refreshResolved)
	}
	return r
}

// Farewell drains this member: it rejects new requests from other members, finishes those in
// progress, and then notifies the other members. Call it after handing over all shards and before
// closing the peer connections.
func (r *Router) Farewell(ctx context.Context) error {
	return errors.Join(r.links.Drain(ctx), r.txns.coordinator.Drain(ctx))
}

// Close stops the router's background tasks. Requests in flight fail.
func (r *Router) Close() {
	r.tasks.stop()
	for _, l := range r.links.All() {
		l.Lost()
	}
	r.tasks.wg.Wait()
}

// HandleFrame processes a frame from the mesh's request channel, whose first byte must be between
// FirstFrameKind and LastFrameKind. It does not block or retain the frame.
func (r *Router) HandleFrame(from uint64, frame []byte) {
	if len(frame) == 0 {
		return
	}
	l := r.links.To(from)
	var err error
	switch frame[0] {
	case link.FrameRequest, link.FrameWritten:
		err = r.server.request(l, frame)
	case link.FrameResolve:
		err = r.server.resolve(l, frame)
	default:
		err = l.Handle(frame)
	}
	if err != nil {
		r.cfg.Logger.Warn("dropped a frame of another member", zap.Uint64("member", from), zap.Uint8("kind", frame[0]), zap.Error(err))
	}
}

// PeerDown must be called when a connection with a member was lost.
func (r *Router) PeerDown(member uint64, ch peer.Channel) {
	if l := r.links.All()[member]; l != nil && ch == peer.ChannelRequest {
		l.Lost()
	}
}

// Undelivered notifies the router that a frame which it sent to a member certainly never reached
// that member's handler. head holds the first bytes of the frame. If the frame was a request, the
// request is retried.
func (r *Router) Undelivered(member uint64, head []byte) {
	if l := r.links.All()[member]; l != nil {
		l.Undelivered(head)
	}
}

// PeerAccepted must be called when a member's connection is accepted, before that member can see
// that the connection is established.
func (r *Router) PeerAccepted(member uint64, ch peer.Channel) {
	if ch != peer.ChannelRequest {
		return
	}
	if l := r.links.All()[member]; l != nil {
		l.Accepted()
	}
	r.announcer.catchUp(member)
}

// MapChanged must be called after the range map of Config.Placement changed.
func (r *Router) MapChanged() {
	r.shardClient.routes.forget()
	m := r.cfg.Placement.Map()
	for id := range r.shardClient.batchers.Range {
		if m.ByID(id.(uint64)) == nil {
			r.shardClient.batchers.Delete(id)
		}
	}
	r.shardClient.waits.all()
}

// OwnerChanged wakes the requests that are waiting to retry on a shard. Calling it is optional, but
// shortens their wait after the shard's owner has changed.
func (r *Router) OwnerChanged(shard uint64) { r.shardClient.waits.served(queue{shard: shard}) }

// tasks tracks the router's background goroutines.
type tasks struct {
	// ctx is canceled when the router closes.
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// mu prevents a task from starting concurrently with stop.
	mu sync.Mutex
}

func newTasks() *tasks {
	t := &tasks{}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	return t
}

// run starts f, unless the router is closed.
func (t *tasks) run(f func(ctx context.Context)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx.Err() == nil {
		t.wg.Go(func() { f(t.ctx) })
	}
}

// stop cancels all tasks and prevents new ones from starting.
func (t *tasks) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cancel()
}

// RangeStats counts the ranges served to this member's clients, by where they were read. A
// cross-shard range counts once per shard.
type RangeStats struct {
	// Owned counts the ranges that were read from an owner on this member. Copied counts those read
	// from a follower replica on this member, and Remote those read from an owner on another
	// member.
	Owned, Copied, Remote uint64
	// FollowerGets counts the linearizable gets of single keys that a follower replica on this
	// member served. The other fields do not count gets.
	FollowerGets uint64
}

type rangeCounts struct{ owned, copied, remote atomic.Uint64 }

// Ranges returns the range counters of this member.
func (r *Router) Ranges() RangeStats {
	return RangeStats{
		Owned: r.reads.counts.owned.Load(), Copied: r.reads.counts.copied.Load(), Remote: r.reads.counts.remote.Load(),
		FollowerGets: r.shardClient.followerGets.Load(),
	}
}

// LinkStats holds the statistics of the link to one peer.
type LinkStats struct {
	Member uint64
	// Calls is the total number of calls sent to the peer, and InFlight the number that await a
	// reply. Serving is the number of the peer's requests that this member is executing.
	Calls             uint64
	InFlight, Serving int
}

// Stats returns the statistics of all links, in no particular order.
func (r *Router) Stats() []LinkStats {
	var all []LinkStats
	for member, l := range r.links.All() {
		s := l.Stats()
		all = append(all, LinkStats{Member: member, Calls: s.Calls, InFlight: s.InFlight, Serving: s.Serving})
	}
	return all
}
