package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
)

// Resolve asks the owners of shards for their resolved revisions (up to which all writes are
// applied), which must be at least rev. It sends one message per member. It calls answer once per
// shard, from any goroutine, with revision 0 if the query for that shard failed. It returns when
// all shards have a result or ctx ends. Retrying is up to the caller.
func (r *Router) Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	resolveEach(ctx, r.shardClient, rev, shards, func(a link.Resolved) {
		if a.Err != nil {
			a.Resolved = shard.Resolved{Shard: a.Shard}
		}
		answer(a.Resolved)
	})
}

// resolveAll is like [Router.Resolve], but collects the results. It returns the results of the
// shards that responded, and the joined errors of the other shards.
func resolveAll(ctx context.Context, sc *shardClient, rev int64, shards []uint64) ([]shard.Resolved, error) {
	var all []shard.Resolved
	var errs []error
	resolveEach(ctx, sc, rev, shards, func(a link.Resolved) {
		if a.Err == nil {
			all = append(all, a.Resolved)
		} else {
			errs = append(errs, fmt.Errorf("shard %d: %w", a.Shard, a.Err))
		}
	})
	return all, errors.Join(errs...)
}

// resolveEach queries the resolved revisions of shards, and calls answer with each shard's result.
// The calls are never concurrent.
func resolveEach(ctx context.Context, sc *shardClient, rev int64, shards []uint64, answer func(link.Resolved)) {
	g := &resolveQuery{sc: sc, ctx: ctx, rev: rev, respond: answer, open: make(map[uint64]int, len(shards)), running: 1, over: make(chan struct{})}
	for _, id := range shards {
		g.open[id] = 0
	}
	g.query(shards, 0)
	g.leave()
	<-g.over
	// Report an error for the shards that a response has left out.
	for id := range g.open {
		answer(link.Resolved{Resolved: shard.Resolved{Shard: id}, Err: link.ErrNoReplica})
	}
}

// queriedReplica is a local replica together with its shard ID. The ID is stored separately,
// because a replica that has just joined has no descriptor yet.
type queriedReplica struct {
	shard uint64
	Replica
}

// resolveQuery is a query for the resolved revisions of many shards. Results are delivered as they
// arrive, so that a slow shard or a retry does not delay the other shards.
type resolveQuery struct {
	sc      *shardClient
	ctx     context.Context
	rev     int64
	respond func(link.Resolved)

	mu sync.Mutex
	// open maps each shard that has no result yet to the number of its current attempt.
	open map[uint64]int
	// running counts the goroutines that are querying. over is closed when it reaches zero.
	running int
	over    chan struct{}
}

// resolveTries limits the attempts per shard when the queried member is unreachable or is not the
// owner. Attempts alternate between the known owner and the other replicas.
const resolveTries = 2 * 5

// query queries the resolved revisions of shards. It sends one message to each remote owner in the
// background, and queries the local owners directly. It returns when the local owners have
// responded.
func (g *resolveQuery) query(shards []uint64, attempt int) {
	var local []queriedReplica
	remote := make(map[uint64][]uint64)
	m := g.sc.cfg.Placement.Map()
	for _, id := range shards {
		var (
			rep    Replica
			member uint64
			err    error
		)
		if d := m.ByID(id); d != nil {
			rep, member, err = g.sc.target(d, attempt)
		} else {
			err = fmt.Errorf("%w of shard %d", errNoRoute, id)
		}
		switch {
		case err != nil:
			g.take([]link.Resolved{{Resolved: shard.Resolved{Shard: id}, Err: err}}, attempt)
		case rep != nil:
			local = append(local, queriedReplica{id, rep})
		default:
			remote[member] = append(remote[member], id)
		}
	}
	for member, ids := range remote {
		for some := range slices.Chunk(ids, link.MaxResolve) {
			g.run(func() { g.queryMember(member, some, func(as []link.Resolved) { g.take(as, attempt) }) })
		}
	}
	resolveLocal(g.ctx, g.rev, local, func(a link.Resolved) { g.take([]link.Resolved{a}, attempt) })
}

// run calls f on a new goroutine, unless the query has finished.
func (g *resolveQuery) run(f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running == 0 {
		return
	}
	g.running++
	go func() {
		f()
		g.leave()
	}()
}

func (g *resolveQuery) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.running == 0 {
		close(g.over)
	}
}

// take delivers the results of an attempt to the caller. It retries the shards that failed, if
// another member may be able to serve them.
func (g *resolveQuery) take(answers []link.Resolved, attempt int) {
	var again map[int][]uint64
	g.mu.Lock()
	for _, a := range answers {
		if at, open := g.open[a.Shard]; !open || at != attempt || g.running == 0 {
			continue
		}
		if next := g.nextAttempt(a, attempt); next > 0 && next < resolveTries && g.ctx.Err() == nil {
			g.open[a.Shard] = next
			if again == nil {
				again = make(map[int][]uint64)
			}
			again[next] = append(again[next], a.Shard)
			continue
		}
		delete(g.open, a.Shard)
		g.respond(a)
	}
	g.mu.Unlock()
	for next, ids := range again {
		// Retry on a new goroutine, because the current goroutine may be the connection's reader,
		// which must not block.
		g.run(func() { g.query(ids, next) })
	}
}

// nextAttempt updates the routes from a failed result. It returns the number of the next attempt,
// or 0 if there is no reason to try another member.
func (g *resolveQuery) nextAttempt(a link.Resolved, attempt int) (next int) {
	switch {
	case a.Err == nil:
	case g.sc.learnFrom(a.Err), errors.Is(a.Err, link.ErrOwnerFailed):
		return ownerNext(attempt) + 1
	case errors.Is(a.Err, link.ErrNoReplica), errors.Is(a.Err, link.ErrConnectionLost), errors.Is(a.Err, peer.ErrNotConnected):
		return attempt + 1
	}
	return 0
}

// maxResolving limits how many local shards one query for resolved revisions waits for
// concurrently.
const maxResolving = 1024

// resolveLocal queries the resolved revisions of local replicas concurrently, and returns when all
// have responded.
func resolveLocal(ctx context.Context, rev int64, reps []queriedReplica, answer func(link.Resolved)) {
	one := func(rep queriedReplica) {
		res, err := rep.Resolve(ctx, rev)
		if err != nil {
			res.Shard = rep.shard
		}
		answer(link.Resolved{Resolved: res, Err: err})
	}
	if len(reps) == 1 {
		one(reps[0])
		return
	}
	slots := make(chan struct{}, maxResolving)
	var wg sync.WaitGroup
	for _, rep := range reps {
		slots <- struct{}{}
		wg.Go(func() {
			one(rep)
			<-slots
		})
	}
	wg.Wait()
}

// queryMember asks another member for the resolved revisions of shards that it owns, and passes the
// results to take.
func (g *resolveQuery) queryMember(member uint64, ids []uint64, take func([]link.Resolved)) {
	f := g.sc.takeFlight()
	f.call.Partial = func(answers []link.Resolved) {
		for i := range answers {
			if answers[i].Err == nil {
				g.sc.responded(answers[i].Shard, member)
			}
		}
		take(answers)
	}
	q := link.ResolveFrame{Timeout: max(g.sc.remaining(g.ctx, f), 0) + ownerGrace, Rev: g.rev, Shards: ids}
	f.call.DependOn(false, ids...)
	err := g.sc.exchange(g.ctx, f, member, 10*len(ids), func(b []byte, id uint64) []byte {
		q.ID = id
		return link.AppendResolveFrame(b, &q)
	})
	g.sc.putFlight(f)
	if err == nil {
		return
	}
	failed := make([]link.Resolved, len(ids))
	for i, id := range ids {
		failed[i] = link.Resolved{Resolved: shard.Resolved{Shard: id}, Err: err}
	}
	take(failed)
}

// resolve handles a peer's query for the resolved revisions of local shards.
func (p *peerServer) resolve(l *link.Link, frame []byte) error {
	q, err := link.DecodeResolveFrame(frame)
	if err != nil {
		return err
	}
	var reps []queriedReplica
	var without []link.Resolved
	for _, id := range q.Shards {
		if rep, ok := p.cfg.Replicas.Replica(id); ok {
			reps = append(reps, queriedReplica{id, rep})
		} else {
			without = append(without, link.Resolved{Resolved: shard.Resolved{Shard: id}, Err: link.ErrNoReplica})
		}
	}
	s := &served{server: p, l: l, id: q.ID}
	s.ctx.SetTimeout(q.Timeout)
	if err := l.RunQuery(q.ID, &s.ctx, func() { s.resolve(q.Rev, reps, without) }); err != nil {
		s.respond(nil, err)
	}
	return nil
}

// resolveFlush is how long results are batched before they are sent in one frame.
const resolveFlush = 500 * time.Microsecond

// resolve sends each replica's result as soon as it is available, so that a blocked shard does not
// delay the others.
func (s *served) resolve(rev int64, reps []queriedReplica, batch []link.Resolved) {
	answers := make(chan link.Resolved)
	left := len(reps)
	if left > 0 {
		go resolveLocal(&s.ctx, rev, reps, func(a link.Resolved) { answers <- a })
	}
	flush := time.NewTimer(resolveFlush)
	defer flush.Stop()
	for left > 0 {
		select {
		case a := <-answers:
			batch = append(batch, a)
			left--
		case <-flush.C:
			if len(batch) > 0 {
				s.l.Reply(func(b []byte) []byte { return link.AppendResolveReply(b, s.id, batch, true, clientError) })
				batch = batch[:0]
			}
			flush.Reset(resolveFlush)
		}
	}
	s.l.Reply(func(b []byte) []byte { return link.AppendResolveReply(b, s.id, batch, false, clientError) })
}
