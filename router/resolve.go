package router

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/shard"
)

// Resolve asks the owners of shards for their resolved revisions, at least rev
// each: one message per member, whatever the number of shards. It calls answer,
// from any goroutine, once for each shard, with revision 0 where the owner cannot
// tell now, and returns when all are answered or ctx ends. The callers ask again
// when they next want to know.
func (r *Router) Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	resolveEach(ctx, r.courier, rev, shards, func(a resolved) {
		if a.err != nil {
			a.Resolved = shard.Resolved{Shard: a.Shard}
		}
		answer(a.Resolved)
	})
}

// resolveAll returns what was answered; the error joins those of the others.
func resolveAll(ctx context.Context, co *courier, rev int64, shards []uint64) ([]shard.Resolved, error) {
	var all []shard.Resolved
	var errs []error
	resolveEach(ctx, co, rev, shards, func(a resolved) {
		if a.err == nil {
			all = append(all, a.Resolved)
		} else {
			errs = append(errs, fmt.Errorf("shard %d: %w", a.Shard, a.err))
		}
	})
	return all, errors.Join(errs...)
}

// resolveEach calls answer for each shard, one call after another.
func resolveEach(ctx context.Context, co *courier, rev int64, shards []uint64, answer func(resolved)) {
	g := &gathering{co: co, ctx: ctx, rev: rev, answer: answer, open: make(map[uint64]int, len(shards)), running: 1, over: make(chan struct{})}
	for _, id := range shards {
		g.open[id] = 0
	}
	g.ask(shards, 0)
	g.leave()
	<-g.over
	// An empty replica on an earlier release does not name its shard in its response.
	for id := range g.open {
		answer(resolved{Resolved: shard.Resolved{Shard: id}, err: errNoReplica})
	}
}

// askedReplica is a local replica with its shard. A replica that has just joined has no descriptor.
type askedReplica struct {
	shard uint64
	Replica
}

// gathering is a question about many shards. Its answers come as they can, so that a
// shard that has to wait, for its answer or for another try, does not hold up the others.
type gathering struct {
	co     *courier
	ctx    context.Context
	rev    int64
	answer func(resolved)

	mu sync.Mutex
	// open are the shards without an answer, with the number of the try that may bring it.
	open map[uint64]int
	// running counts those who ask; with the last one it is over.
	running int
	over    chan struct{}
}

// resolveTries is how often a question goes on to another member because the one that was
// asked is not the owner, or cannot be reached: every second try is one of the replicas in turn.
const resolveTries = 2 * 5

// ask sends one message to each member that owns some of the shards, and returns when the
// replicas of this member that own some have answered.
func (g *gathering) ask(shards []uint64, attempt int) {
	var local []askedReplica
	remote := make(map[uint64][]uint64)
	m := g.co.cfg.Placement.Map()
	for _, id := range shards {
		var (
			rep    Replica
			member uint64
			err    error
		)
		if d := m.ByID(id); d != nil {
			rep, member, err = g.co.target(d, attempt)
		} else {
			err = fmt.Errorf("%w of shard %d", errNoRoute, id)
		}
		switch {
		case err != nil:
			g.take([]resolved{{Resolved: shard.Resolved{Shard: id}, err: err}}, attempt)
		case rep != nil:
			local = append(local, askedReplica{id, rep})
		default:
			remote[member] = append(remote[member], id)
		}
	}
	for member, ids := range remote {
		for some := range slices.Chunk(ids, maxResolve) {
			g.run(func() { g.askMember(member, some, func(as []resolved) { g.take(as, attempt) }) })
		}
	}
	resolveLocal(g.ctx, g.rev, local, func(a resolved) { g.take([]resolved{a}, attempt) })
}

// run lets f ask beside the others, unless the gathering is over.
func (g *gathering) run(f func()) {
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

func (g *gathering) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.running--; g.running == 0 {
		close(g.over)
	}
}

// take passes on what a try has brought, and asks elsewhere for what another member may
// have.
func (g *gathering) take(answers []resolved, attempt int) {
	var again map[int][]uint64
	g.mu.Lock()
	for _, a := range answers {
		if at, open := g.open[a.Shard]; !open || at != attempt || g.running == 0 {
			continue
		}
		if next := g.elsewhere(a, attempt); next > 0 && next < resolveTries && g.ctx.Err() == nil {
			g.open[a.Shard] = next
			if again == nil {
				again = make(map[int][]uint64)
			}
			again[next] = append(again[next], a.Shard)
			continue
		}
		delete(g.open, a.Shard)
		g.answer(a)
	}
	g.mu.Unlock()
	for next, ids := range again {
		// Not here: this may be the goroutine that reads the member's frames.
		g.run(func() { g.ask(ids, next) })
	}
}

// elsewhere learns from a failed answer, and returns the next try if another member may know
// better now, else 0.
func (g *gathering) elsewhere(a resolved, attempt int) (next int) {
	switch {
	case a.err == nil:
	case g.co.learnFrom(a.err):
		return ownerNext(attempt) + 1
	case errors.Is(a.err, errNoReplica), errors.Is(a.err, errConnectionLost), errors.Is(a.err, peer.ErrNotConnected):
		return attempt + 1
	}
	return 0
}

// maxResolving bounds how many shards of one question wait at a time.
const maxResolving = 1024

// resolveLocal asks replicas of this member, all at once, and returns when all
// have answered.
func resolveLocal(ctx context.Context, rev int64, reps []askedReplica, answer func(resolved)) {
	one := func(rep askedReplica) {
		res, err := rep.Resolve(ctx, rev)
		if err != nil {
			res.Shard = rep.shard
		}
		answer(resolved{Resolved: res, err: err})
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

// askMember asks another member about shards that it owns.
func (g *gathering) askMember(member uint64, ids []uint64, take func([]resolved)) {
	f := g.co.takeFlight()
	f.call.partial = func(answers []resolved) {
		for i := range answers {
			if answers[i].err == nil {
				g.co.answered(answers[i].Shard, member)
			}
		}
		take(answers)
	}
	q := resolveFrame{timeout: max(g.co.remaining(g.ctx, f), 0) + ownerGrace, rev: g.rev, shards: ids}
	err := g.co.exchange(g.ctx, f, member, 10*len(ids), func(b []byte, id uint64) []byte {
		q.id = id
		return appendResolveFrame(b, &q)
	})
	g.co.putFlight(f)
	if err == nil {
		return
	}
	failed := make([]resolved, len(ids))
	for i, id := range ids {
		failed[i] = resolved{Resolved: shard.Resolved{Shard: id}, err: err}
	}
	take(failed)
}

// resolve takes a resolve frame.
func (l *link) resolve(frame []byte) error {
	q, err := decodeResolveFrame(frame)
	if err != nil {
		return err
	}
	var reps []askedReplica
	var without []resolved
	for _, id := range q.shards {
		if rep, ok := l.cfg.Replicas.Replica(id); ok {
			reps = append(reps, askedReplica{id, rep})
		} else {
			without = append(without, resolved{Resolved: shard.Resolved{Shard: id}, err: errNoReplica})
		}
	}
	s := &served{l: l, id: q.id}
	if q.timeout > 0 {
		s.ctx.deadline = time.Now().Add(q.timeout)
	}
	l.mu.Lock()
	full := len(l.mu.served) >= maxServed
	if !full {
		l.mu.served[q.id] = s
	}
	l.mu.Unlock()
	if full {
		s.answer(nil, rpctypes.ErrGRPCRequestTooManyRequests)
		return nil
	}
	l.tasks.run(func(context.Context) {
		s.resolve(q.rev, reps, without)
		l.mu.Lock()
		if l.mu.served[q.id] == s {
			delete(l.mu.served, q.id)
		}
		l.mu.Unlock()
		s.ctx.cancel()
	})
	return nil
}

// resolveFlush is how long an answer waits for others to share its frame.
const resolveFlush = 500 * time.Microsecond

// resolve answers for each replica as soon as it can tell, so that a shard that
// cannot does not hold up the others.
func (s *served) resolve(rev int64, reps []askedReplica, batch []resolved) {
	answers := make(chan resolved)
	left := len(reps)
	if left > 0 {
		go resolveLocal(&s.ctx, rev, reps, func(a resolved) { answers <- a })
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
				s.send(func(b []byte) []byte { return appendResolveReply(b, s.id, batch, true) })
				batch = batch[:0]
			}
			flush.Reset(resolveFlush)
		}
	}
	s.send(func(b []byte) []byte { return appendResolveReply(b, s.id, batch, false) })
}
