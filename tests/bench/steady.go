package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dustin/go-humanize"
)

const (
	// A steady run has steadyParts parts of equal length, and reports the last one.
	steadyParts = 5
	// steadyCompactions is how often a steady run compacts the history. Kubernetes compacts every
	// five minutes, but it writes far below the store's peak rate.
	steadyCompactions = 10
	// steadyHistoryBytes is the quota for the history between two compactions.
	steadyHistoryBytes = 32 << 30

	minSteadyDuration              = 5 * time.Second
	minSteadyBytes, maxSteadyBytes = 1_000_000, 100_000_000_000
)

// steadyOptions holds the flags of the steady benchmark.
type steadyOptions struct {
	duration   time.Duration
	shardBytes int64
	shards     []int
	history    uint
}

func (o *steadyOptions) addFlags(fs *flag.FlagSet) {
	o.duration, o.shardBytes, o.shards = 10*time.Minute, 100_000_000, []int{1, 32}
	fs.Func("steady-duration", "`duration` of each run of the steady cell, which reports its last fifth (default 10m)", func(text string) (err error) {
		if o.duration, err = time.ParseDuration(text); err != nil || o.duration < minSteadyDuration {
			return fmt.Errorf("not a duration of at least %v", minSteadyDuration)
		}
		return nil
	})
	fs.Func("steady-shard-size", "`size` of the live values in each shard of the steady cell (default 100MB)", func(text string) error {
		n, err := humanize.ParseBytes(text)
		if err != nil || n < minSteadyBytes || n > maxSteadyBytes {
			return fmt.Errorf("not a size from %s to %s", humanize.Bytes(minSteadyBytes), humanize.Bytes(maxSteadyBytes))
		}
		o.shardBytes = int64(n)
		return nil
	})
	fs.UintVar(&o.history, "steady-history", 0, "kvd's setting history-seconds in the steady cell; 0 collects compacted versions at once, as etcd does")
	fs.Func("steady-shards", "`numbers` of shards in the steady cell (default 1,32)", func(text string) (err error) {
		o.shards, err = numbers("steady-shards", text)
		return err
	})
}

// nodesPerShard returns how many simulated nodes fill a shard. It adds 2%, because the sizes of the
// values are random, and rounds up so that no transaction of [world.resize] spans two shards.
func (o *steadyOptions) nodesPerShard() int {
	nodeBytes := 0
	for _, k := range kinds {
		nodeBytes += k.each * (k.least + k.most) / 2
	}
	return nodesInTxn * int(math.Ceil(1.02*float64(o.shardBytes)/float64(nodeBytes*nodesInTxn)))
}

// shardPrefix returns the prefix of all keys in a shard of the steady benchmark.
func shardPrefix(shard int) string { return fmt.Sprintf("%s%06d", keyPrefix, shard) }

// steadySample is the result of one steady run. All fields but firstRate and failed describe the
// last part of the run.
type steadySample struct {
	firstRate, rate float64 // writes per second
	cpuPerWrite     time.Duration
	p99             time.Duration // of lease renewals
	watchLag        time.Duration // from the last write until all watches have it
	rss, disk       int64
	foreign         float64
	failed          int64
}

var steadyColumns = []column[steadySample]{
	{"writes/s", func(s steadySample) float64 { return s.rate }, true},
	{"CPU us/write", func(s steadySample) float64 { return float64(s.cpuPerWrite) / float64(time.Microsecond) }, true},
	{"writes/s in the first fifth", func(s steadySample) float64 { return s.firstRate }, true},
	{"renewals p99, ms", func(s steadySample) float64 { return milliseconds(s.p99) }, true},
	{"watch lag at the end, ms", func(s steadySample) float64 { return milliseconds(s.watchLag) }, false},
	{"RSS, MiB", func(s steadySample) float64 { return float64(s.rss) / (1 << 20) }, true},
	{"disk, MB", func(s steadySample) float64 { return float64(s.disk) / 1e6 }, false},
	{"failed requests", func(s steadySample) float64 { return float64(s.failed) }, false},
	{"other programs, % of the machine", func(s steadySample) float64 { return 100 * s.foreign }, false},
}

// measureSteady measures the write rate that a store sustains once its flushes, compactions and
// garbage collection have caught up with the load. Each system runs once, on fresh members, and
// etcd stores the same objects as kvd.
//
// The writes have the proportions of [measureKubernetes], and each shard has objects of every kind.
// With Kubernetes' own keys, nearly all writes would go to the one or two shards with the leases.
// Each API server watches all objects with their previous values, and must receive every write.
func measureSteady(ctx context.Context, o *options, r *report, members int) error {
	for _, shards := range o.steady.shards {
		sized := *o
		sized.quota = max(o.quota, 2*int64(shards)*o.steady.shardBytes+steadyHistoryBytes)
		sized.load.keys, sized.load.bulk = 0, true
		sized.load.cut = func(share float64) string { return shardPrefix(int(math.Round(share * float64(shards)))) }
		var systems []*system
		var took [][]steadySample
		measure := func(o options, name, kind string) error {
			kvdShards := 0
			if kind == kindKvd {
				name, kvdShards = fmt.Sprintf("%s/%d", name, shards), shards
			}
			fmt.Printf("starting %s with %d members\n", name, members)
			s, err := startSystem(ctx, &o, name, kind, kvdShards, members)
			if err != nil {
				return err
			}
			defer s.close()
			sample, err := s.runSteady(ctx, &o, shards)
			if err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
			systems, took = append(systems, s), append(took, []steadySample{sample})
			return nil
		}
		for _, kind := range o.stores() {
			if kind == kindKvd && o.other != "" {
				other := sized
				other.kvd = o.other
				if err := measure(other, "other", kind); err != nil {
					return err
				}
			}
			if err := measure(sized, kind, kind); err != nil {
				return err
			}
		}
		title := fmt.Sprintf("Kubernetes-like writes and watches by %d clients on %d members with %d x %s of objects, in the last %v of %v. "+
			"CPU, memory and disk space are the sums over the members:", apiServers*inFlight, members, shards,
			humanize.Bytes(uint64(o.steady.shardBytes)), o.steady.duration/steadyParts, o.steady.duration)
		addTable(r, title, systems, took, steadyColumns)
	}
	return nil
}

// runSteady fills the store with the objects of the given number of shards, and measures it.
func (s *system) runSteady(ctx context.Context, o *options, shards int) (out steadySample, err error) {
	if s.kind == kindKvd {
		for setting, value := range map[string]string{"split-by-size": "off", "split-by-load": "off", "history-seconds": fmt.Sprint(o.steady.history)} {
			if _, err := s.kvctl(ctx, o, "cluster", "settings", "set", setting, value); err != nil {
				return out, err
			}
		}
	}
	w := newWorld()
	w.nodesPerShard = o.steady.nodesPerShard()
	if err := s.populate(ctx, w, shards*w.nodesPerShard); err != nil {
		return out, err
	}
	apis, closeAll, err := connectAPIServers(s)
	if err != nil {
		return out, err
	}
	defer closeAll()

	running, stop := context.WithCancelCause(ctx)
	var background, writers sync.WaitGroup
	defer background.Wait()
	defer writers.Wait()
	defer stop(nil)
	for _, a := range apis {
		if err := a.follow(running, w, &background, stop); err != nil {
			return out, err
		}
	}
	start, part := time.Now(), o.steady.duration/steadyParts
	end := start.Add(o.steady.duration)
	r := &steadyRun{kubeRun: kubeRun{world: w, nodes: w.nodes, apis: apis, win: window{end.Add(-part), end}, lateMost: math.MaxInt64}}
	for i := range apiServers * inFlight {
		writers.Go(func() { r.writeObjects(running, apis[i%apiServers]) })
	}
	background.Go(func() { r.compactEvery(running, o.steady.duration/steadyCompactions) })

	profiled := func() ([]string, error) { return nil, nil }
	for n := range steadyParts {
		if n == steadyParts-1 && o.profileDir != "" {
			profiled = s.startProfiles(running, o.profileDir, "steady", part)
		}
		before, after, writes := meter{sys: s}, meter{sys: s}, -r.written()
		began := time.Now()
		if err := atEdges(running, window{began, start.Add(time.Duration(n+1) * part)}, before.read, after.read); err != nil {
			return out, cmp.Or(context.Cause(running), err)
		}
		if writes += r.written(); writes == 0 {
			return out, errors.Join(fmt.Errorf("no write succeeded in part %d of %d", n+1, steadyParts), r.firstError())
		}
		out.rate = float64(writes) / time.Since(began).Seconds()
		out.cpuPerWrite, out.foreign = (after.server-before.server)/time.Duration(writes), foreignShare(&before, &after)
		if n == 0 {
			out.firstRate = out.rate
		}
		fmt.Printf("%s: part %d of %d, %.0f writes/s, %v of CPU per write\n", s.name, n+1, steadyParts, out.rate, out.cpuPerWrite.Round(time.Microsecond))
	}
	if out.rss, err = s.cluster.RSS(); err != nil {
		return out, err
	}
	writers.Wait()
	if _, err := profiled(); err != nil {
		return out, err
	}
	if out.failed = r.failed.Load(); out.failed > 0 {
		// A failed write may have been applied, so the number of events is unknown.
		fmt.Printf("%s: %d requests failed, the first with: %v\n", s.name, out.failed, r.firstError())
	} else if out.watchLag, err = r.awaitWatches(running); err != nil {
		return out, cmp.Or(context.Cause(running), err)
	}
	out.p99 = r.mu.renewals.quantile(0.99)
	out.disk, err = s.disk()
	return out, err
}

// steadyRun is the load of the steady benchmark. It counts failed requests and continues.
type steadyRun struct {
	kubeRun
	failed atomic.Int64
	first  atomic.Pointer[error]
}

// awaitWatches checks that the watches deliver every write, and returns how long that took.
func (r *steadyRun) awaitWatches(ctx context.Context) (_ time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	began := time.Now()
	for _, a := range r.apis {
		err = errors.Join(err, a.caughtUp(ctx, r.last.Load(), &r.writes))
	}
	return time.Since(began), err
}

// writeObjects writes the objects of random nodes, one after the other, until the run ends.
func (r *steadyRun) writeObjects(ctx context.Context, a *apiServer) {
	const renewalsPerChange = int(changeEvery / renewEvery)
	for ctx.Err() == nil && time.Now().Before(r.win.end) {
		var err error
		switch node, began := rand.IntN(r.nodes), time.Now(); rand.IntN(renewalsPerChange + 2) {
		case 0:
			err = r.report(ctx, a, node)
		case 1:
			err = r.replacePod(ctx, a, node)
		default:
			if err = r.renew(ctx, a, node); err == nil {
				r.renewed(began)
			}
		}
		r.note(ctx, err)
	}
}

// compactEvery compacts in the middle of each interval, so that every part of the run has the same
// number of compactions.
func (r *steadyRun) compactEvery(ctx context.Context, interval time.Duration) {
	for at := time.Now().Add(interval / 2); ; at = at.Add(interval) {
		select {
		case <-time.After(time.Until(at)):
		case <-ctx.Done():
			return
		}
		if r.last.Load() > r.world.compacted {
			r.note(ctx, r.compact(ctx))
		}
	}
}

// note counts a failed request, unless the end of the run has canceled it.
func (r *steadyRun) note(ctx context.Context, err error) {
	if err != nil && ctx.Err() == nil {
		r.failed.Add(1)
		r.first.CompareAndSwap(nil, &err)
	}
}

func (r *steadyRun) firstError() error {
	if err := r.first.Load(); err != nil {
		return *err
	}
	return nil
}

func (r *steadyRun) written() (sum int64) {
	for k := range r.writes {
		sum += r.writes[k].Load()
	}
	return sum
}
