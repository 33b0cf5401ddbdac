package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// renewEvery is how often a node renews its lease. changeEvery is how often it writes its
	// status, and also how often one of its pods is replaced.
	renewEvery  = 10 * time.Second
	changeEvery = 5 * time.Minute
	// renewLimit is the highest p99 latency of lease renewals at which a run still passes.
	renewLimit = 100 * time.Millisecond
	// inFlight limits the concurrent writes of one API server.
	inFlight = 64
	// catchUp is how long the watches may take to deliver the last write.
	catchUp = 10 * time.Second
)

// errTooMany means that more than 1% of the lease renewals were late. It ends a run early.
var errTooMany = errors.New("too many renewals are late")

// errWrong means that a response contradicts what was written. Unlike slow responses under
// overload, this error fails the benchmark.
var errWrong = errors.New("wrong answer")

// job is a periodic task that the simulated Kubernetes nodes perform in round-robin order.
type job struct {
	every time.Duration
	do    func(r *kubeRun, ctx context.Context, a *apiServer, node int) error
	node  int // the node that ran the job last
	next  time.Time
}

// kubeRun is one run of the simulated Kubernetes workload against one system.
type kubeRun struct {
	world *world
	nodes int
	win   window
	apis  []*apiServer
	// writes counts the writes to each kind of object. Every watch on that kind must deliver the
	// same number of events. last is the revision of the newest write.
	writes [len(kinds)]atomic.Int64
	last   atomic.Int64
	// late counts the lease renewals that took longer than renewLimit. The run stops when late
	// exceeds lateMost.
	late, lateMost int64
	stop           context.CancelCauseFunc
	mu             struct {
		sync.Mutex
		renewals histogram
		longest  time.Duration
	}
}

// kubeSample is the result of one run with a given number of nodes. cores is the CPU use of all
// members together, and generator that of the load generator.
type kubeSample struct {
	nodes             int
	p50, p99, longest time.Duration
	cores, generator  float64
	foreign           float64
	problem           error // why the run failed, or nil
}

// runKubernetes runs and measures the workload of all simulated Kubernetes nodes in w. It stops
// early if too many lease renewals are late, unless the last argument is true.
func runKubernetes(ctx context.Context, s *system, w *world, cfg loadConfig, whole bool) (out kubeSample, err error) {
	apis, closeAll, err := connectAPIServers(s)
	if err != nil {
		return out, err
	}
	defer closeAll()
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	r := &kubeRun{world: w, nodes: w.nodes, apis: apis, stop: stop}
	r.lateMost = int64(float64(w.nodes) * cfg.duration.Seconds() / renewEvery.Seconds() / 100)
	if whole {
		r.lateMost = math.MaxInt64
	}
	watching, endWatches := context.WithCancel(running)
	var watches sync.WaitGroup
	defer watches.Wait()
	defer endWatches()
	for _, a := range apis {
		if err := a.follow(watching, w, &watches, stop); err != nil {
			return out, err
		}
	}
	start := time.Now().Add(cfg.warmup)
	r.win = window{start, start.Add(cfg.duration)}
	running, cancel := context.WithDeadline(running, r.win.end.Add(renewEvery))
	defer cancel()

	before, after := meter{sys: s}, meter{sys: s}
	var load sync.WaitGroup
	load.Go(func() { r.jobs(running) })
	load.Go(func() { r.chores(running) })
	err = atEdges(running, r.win, before.read, after.read)
	load.Wait()
	if err == nil {
		limited, cancel := context.WithTimeout(running, catchUp)
		defer cancel()
		for _, a := range apis {
			err = errors.Join(err, a.caughtUp(limited, r.last.Load(), &r.writes))
		}
	}
	if ctx.Err() != nil {
		return out, ctx.Err()
	}
	if cause := context.Cause(running); cause != nil {
		err = cause
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	out = kubeSample{nodes: r.nodes, p50: r.mu.renewals.quantile(0.5), p99: r.mu.renewals.quantile(0.99), longest: r.mu.longest, problem: err}
	if errors.Is(err, errWrong) {
		return out, err
	}
	if before.machine > 0 && after.machine == 0 { // it ended early
		if err := after.read(); err != nil {
			return out, err
		}
	}
	out.foreign = foreignShare(&before, &after)
	if err != nil {
		return out, nil
	}
	seconds := cfg.duration.Seconds()
	out.cores = (after.server - before.server).Seconds() / seconds
	out.generator = (after.own - before.own).Seconds() / seconds
	if out.p99 > renewLimit {
		out.problem = errTooMany
	}
	return out, nil
}

// jobs schedules the periodic tasks of the simulated Kubernetes nodes until the measurement ends.
// The load is open-loop: when a task is due, it is queued at the node's API server, even if earlier
// tasks have not finished. Time in that queue counts as latency.
func (r *kubeRun) jobs(ctx context.Context) {
	type due struct {
		job  *job
		node int
		at   time.Time
	}
	queues := make([]chan due, len(r.apis))
	var workers sync.WaitGroup
	for i, a := range r.apis {
		queues[i] = make(chan due, inFlight)
		for range inFlight {
			workers.Go(func() {
				for d := range queues[i] {
					err := d.job.do(r, ctx, a, d.node)
					if err != nil {
						r.stop(err) // the remaining jobs fail immediately
					} else if d.job.every == renewEvery {
						r.renewed(d.at)
					}
				}
			})
		}
	}
	jobs := []*job{{every: renewEvery, do: (*kubeRun).renew}, {every: changeEvery, do: (*kubeRun).report}, {every: changeEvery, do: (*kubeRun).replacePod}}
	now := time.Now()
	for _, j := range jobs {
		j.node, j.next = rand.IntN(r.nodes), now
		j.wait(r.nodes)
	}
	for ctx.Err() == nil {
		first := jobs[0]
		for _, j := range jobs {
			if j.next.Before(first.next) {
				first = j
			}
		}
		if !first.next.Before(r.win.end) {
			break
		}
		time.Sleep(time.Until(first.next))
		first.node = (first.node + 1) % r.nodes
		select {
		case queues[first.node%len(queues)] <- due{first, first.node, first.next}:
		case <-ctx.Done():
		}
		first.wait(r.nodes)
	}
	for _, q := range queues {
		close(q)
	}
	workers.Wait()
}

// wait schedules the next run of the job, given the number of Kubernetes nodes. The nodes act
// independently, so the intervals between runs are exponentially distributed.
func (j *job) wait(nodes int) {
	j.next = j.next.Add(time.Duration(rand.ExpFloat64() * float64(j.every) / float64(nodes)))
}

// renewed records the latency of a finished renewal, measured from the time at which it was due.
func (r *kubeRun) renewed(due time.Time) {
	took := time.Since(due)
	if !r.win.holds(due) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.renewals.add(took)
	r.mu.longest = max(r.mu.longest, took)
	if took > renewLimit {
		if r.late++; r.late > r.lateMost {
			r.stop(errTooMany)
		}
	}
}

func (r *kubeRun) renew(ctx context.Context, a *apiServer, node int) error {
	return r.put(ctx, a, leaseKind, node, 0)
}

func (r *kubeRun) report(ctx context.Context, a *apiServer, node int) error {
	return r.put(ctx, a, stateKind, node, 0)
}

// replacePod replaces one of a node's pods with five writes, as Kubernetes does: it marks the pod
// for deletion, deletes it, recreates it, and updates it when it is scheduled and when it runs.
func (r *kubeRun) replacePod(ctx context.Context, a *apiServer, node int) error {
	i := rand.IntN(kinds[podKind].each)
	err := r.put(ctx, a, podKind, node, i)
	if err == nil {
		err = r.write(ctx, a, podKind, node, i, deleteOp)
	}
	for range 3 {
		if err == nil {
			err = r.put(ctx, a, podKind, node, i)
		}
	}
	return err
}

func (r *kubeRun) put(ctx context.Context, a *apiServer, k, node, i int) error {
	value := r.world.value(k)
	return r.write(ctx, a, k, node, i, func(key []byte) *etcdserverpb.RequestOp { return putOp(key, value) })
}

func (r *kubeRun) write(ctx context.Context, a *apiServer, k, node, i int, op func(key []byte) *etcdserverpb.RequestOp) error {
	key := r.world.key(k, node, i)
	revision, err := write(ctx, a.kv[k], key, r.world.known(k, node, i), op(key))
	if err != nil {
		return fmt.Errorf("writing %s: %w", key, err)
	}
	if revision == 0 {
		return nil
	}
	r.writes[k].Add(1)
	for last := r.last.Load(); last < revision && !r.last.CompareAndSwap(last, revision); last = r.last.Load() {
	}
	return nil
}

// chores runs the API servers' occasional tasks, each once per measurement. Each API server lists a
// different kind of object. The first API server also compacts, up to the revision that was current
// at its previous compaction.
func (r *kubeRun) chores(ctx context.Context) {
	length := r.win.end.Sub(r.win.start)
	for i := range 2 * len(kinds) {
		select {
		case <-time.After(time.Until(r.win.start.Add(length * time.Duration(i+1) / time.Duration(2*len(kinds)+1)))):
		case <-ctx.Done():
			return
		}
		var err error
		switch {
		case i%2 == 0:
			err = r.list(ctx, i/2)
		case i == 3:
			err = r.compact(ctx)
		}
		if err != nil {
			r.stop(err)
			return
		}
	}
}

func (r *kubeRun) list(ctx context.Context, k int) error {
	n, err := r.apis[k%len(r.apis)].list(ctx, k)
	if err != nil {
		return err
	}
	if want := r.nodes * kinds[k].each; k != podKind && n != want {
		return fmt.Errorf("%w: a list of %s has %d objects, %d are there", errWrong, kinds[k].prefix, n, want)
	}
	return nil
}

func (r *kubeRun) compact(ctx context.Context) error {
	at := r.world.compacted
	r.world.compacted = r.last.Load()
	if at > 0 {
		if _, err := r.apis[0].kv[leaseKind].Compact(ctx, &etcdserverpb.CompactionRequest{Revision: at}); err != nil {
			return fmt.Errorf("compaction: %w", err)
		}
	}
	return nil
}
