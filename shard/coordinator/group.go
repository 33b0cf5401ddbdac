package coordinator

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
)

// group is a set of transactions that commit together. One goroutine runs it.
type group struct {
	c *Coordinator
	*session
	txns   []*txn
	shards []*participant
	byID   map[uint64]*participant
	// listedBytes is the size of the list of participants.
	listedBytes int
	// refusals is the group's priority: the most refusals among its initial transactions.
	refusals int

	// changes has the effects of the transactions that were evaluated so far.
	changes   eval.OverlayWrites
	revisions eval.AssignedRevisions
	// scannedBytes is the size of what the evaluation has read on demand.
	scannedBytes int
	// deliverWithDecision is the field of that name in kvdpb.StagedWrites.
	deliverWithDecision bool

	acquired, evaluated time.Time
	freed               sync.Once
}

// participant is one shard of a group.
type participant struct {
	id uint64
	// key is a key of the shard that the group uses.
	key   []byte
	owner owner
	// request lists what the transactions need in this shard, and bytes is their estimated size.
	request []*kvdpb.GroupTxn
	bytes   int
	// responded is closed when the Acquire step has returned acquireReply and acquireErr.
	responded    chan struct{}
	acquireReply *kvdpb.PartReply
	acquireErr   error
	// reply is acquireReply if the shard was reserved in time. Otherwise it is nil, and stalled
	// says whether the shard has failed to respond.
	reply   *kvdpb.PartReply
	stalled bool
	// used counts the evaluated transactions, and writes has their effects. effectBytes is the size
	// of those.
	used        int
	writes      []command.Txn
	effectBytes int
	// joined lists the single-shard writes among the evaluated transactions. If there are any,
	// applied receives the result of the Decide step.
	joined  []*txn
	applied chan error
}

// response is the result of a step.
type response struct {
	reply *kvdpb.PartReply
	err   error
}

var (
	errNoOwner     = errors.New("the shard's owner is not known")
	errRemoteOwner = errors.New("this coordinator may not use the shard's owner")
)

func (c *Coordinator) newGroup() *group { return &group{c: c, byID: map[uint64]*participant{}} }

// tryAdd adds a transaction, unless the group is full or has another auth version.
func (g *group) tryAdd(x *txn) bool {
	shards, listed, fits := len(g.shards), g.listedBytes, true
	for i := range x.parts {
		if p := g.byID[x.parts[i].desc.Shard]; p == nil {
			shards, listed = shards+1, listed+x.parts[i].listedBytes()
			fits = fits && x.parts[i].bytes <= maxShardBytes
		} else {
			fits = fits && len(p.request) < maxShardTxns && p.bytes+x.parts[i].bytes <= maxShardBytes
		}
	}
	if len(g.txns) > 0 && (!fits || x.Auth != g.txns[0].Auth || shards > maxGroupShards ||
		listed > maxShardBytes || g.txns[0].size > maxPartBytes/2) {
		return false
	}
	g.txns, g.listedBytes = append(g.txns, x), listed
	requests := make([]kvdpb.GroupTxn, len(x.parts))
	for i := range x.parts {
		part, r := &x.parts[i], &requests[i]
		p := g.byID[part.desc.Shard]
		if p == nil {
			p = &participant{id: part.desc.Shard, key: part.keys[0].Start, responded: make(chan struct{})}
			g.byID[p.id], g.shards = p, append(g.shards, p)
		}
		r.Keys, r.Leases, r.LatchedBy, r.Evaluated = part.keys, part.leases, x.latchedBy, x.req == nil
		part.shard, part.index = p, len(p.request)
		p.request, p.bytes = append(p.request, r), p.bytes+part.bytes
	}
	return true
}

// run takes the group through all steps, and frees its shards.
func (g *group) run() {
	g.session = g.c.newSession()
	defer g.close()
	for _, x := range g.txns {
		g.refusals = max(g.refusals, x.refusals)
	}
	g.acquire()
	if g.extend(true) {
		g.extend(false)
	}
	g.acquired = time.Now()
	g.evaluate()
	g.evaluated = time.Now()
	g.dropUnusedShards()
	if len(g.txns) == 0 {
		return
	}
	var err error
	if g.revisions.Count == 0 {
		err = g.confirm()
	} else if err = g.commit(); err == nil {
		g.c.commitTime.Store(int64(time.Since(g.evaluated)))
	}
	g.free()
	for _, x := range g.txns {
		if err != nil || !x.joins {
			g.respond(x, err)
		}
	}
	for _, p := range g.shards {
		if err == nil && len(p.joined) > 0 {
			go g.respondOnceApplied(p)
		}
	}
}

// free lets other groups use the shards. If that is too early, the owners make them wait.
func (g *group) free() { g.freed.Do(func() { g.c.free(g.shards...) }) }

// acquire reserves the shards that are not reserved yet, and waits until they have responded or
// count as stalled.
func (g *group) acquire() {
	stalls := 0
	for _, x := range g.txns {
		stalls = max(stalls, x.stalls)
	}
	cfg := &g.c.cfg
	slices.SortFunc(g.shards, func(a, b *participant) int { return bytes.Compare(a.key, b.key) })
	for _, p := range g.shards {
		if p.reply == nil {
			p.owner = owner{cfg.Cluster.Owner(p.id), p.id}
		}
	}
	g.remoteFirst(func(p *participant) {
		if p.reply != nil {
			return
		}
		done := func(reply *kvdpb.PartReply, err error) {
			p.acquireReply, p.acquireErr = reply, err
			close(p.responded)
		}
		if err := g.c.mayUse(p.owner.member); err != nil {
			done(nil, err)
			return
		}
		if p.owner.member != cfg.Member {
			g.keepAlive(p.owner)
		}
		step := &kvdpb.PartAcquire{Txns: p.request, Priority: uint32(g.refusals), Shards: uint32(len(g.shards))}
		g.send(p.owner, &kvdpb.PartRequest{Txn: g.id, Step: &kvdpb.PartRequest_Acquire{Acquire: step}}, done)
	})
	// The timeout doubles with each stall, so that transactions succeed even if all shards are
	// slow.
	ctx, cancel := context.WithTimeout(g.ctx, min(g.c.stallTimeout()<<stalls, cfg.Timeout))
	defer cancel()
	var previous []byte
	for _, p := range g.shards {
		p.reply, p.stalled = nil, !awaitClosed(ctx, p.responded)
		// A first key identifies a shard. After a merge and a split, two shards can report the
		// same.
		if !p.stalled && p.acquireErr == nil && len(p.acquireReply.GetTxns()) == len(p.request) &&
			bytes.Compare(previous, p.acquireReply.FirstKey) < 0 {
			p.reply, previous = p.acquireReply, p.acquireReply.FirstKey
		}
	}
}

// mayUse returns an error unless this coordinator may use an owner on the given member.
func (c *Coordinator) mayUse(member uint64) error {
	switch {
	case member == c.cfg.Member:
		return nil
	case !c.cfg.Cluster.MayUseRemote():
		return errRemoteOwner
	case member == 0:
		return errNoOwner
	}
	return nil
}

// awaitClosed reports whether ch is closed by the time that ctx ends.
func awaitClosed(ctx context.Context, ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
	}
	select {
	case <-ch:
		return true
	case <-ctx.Done():
		return false
	}
}

// remoteFirst calls fn for each shard. Local owners come last, so that their work overlaps with the
// messages to the others.
func (g *group) remoteFirst(fn func(*participant)) {
	for _, local := range []bool{false, true} {
		for _, p := range g.shards {
			if local == (p.owner.member == g.c.cfg.Member) {
				fn(p)
			}
		}
	}
}

// dropUnusedShards releases the shards that none of the evaluated transactions uses.
func (g *group) dropUnusedShards() {
	var unused []*participant
	g.shards = slices.DeleteFunc(g.shards, func(p *participant) bool {
		switch {
		case p.reply == nil:
			go g.awaitShard(p)
		case p.used == 0:
			g.release(p.owner, g.id)
			unused = append(unused, p)
		}
		return p.used == 0
	})
	if len(unused) > 0 {
		g.c.free(unused...)
	}
}

// respond sends a transaction's response. err is the error of the whole group.
func (g *group) respond(x *txn, err error) {
	if reqctx.TraceSampled(x.Ctx) {
		shard := attribute.Int64("kvd.shard", int64(x.parts[0].desc.Shard))
		reqctx.RecordPastSpan(x.Ctx, "shard.latch", x.began, g.acquired, shard)
		reqctx.RecordPastSpan(x.Ctx, "shard.evaluate", g.acquired, g.evaluated, shard)
		reqctx.RecordPastSpan(x.Ctx, "shard.propose", g.evaluated, time.Now(), shard)
	}
	// A transaction without effects reports the revision of the state that it has read.
	revision := g.revisions.First - 1 + int64(x.writes)
	switch {
	case errors.Is(err, ErrUnknown) && x.req != nil && (x.err != nil || len(x.result.Effects) == 0):
		// The transaction has written nothing, whatever the outcome of its group.
		g.c.fail(x, ErrRetry)
	case err != nil:
		g.c.fail(x, err)
	case x.err != nil:
		g.c.fail(x, x.err)
	case x.req == nil:
		g.c.finish(x, nil, revision, nil)
	default:
		g.revisions.ResolveResponse(x.result)
		x.result.Finish(revision)
		g.c.finish(x, x.result.Txn, revision, nil)
	}
}
