package main

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// manyShards compares a cluster of very many shards with one of a single shard: start-up time,
// memory, file descriptors, idle CPU, and the failover time of idle shards.
//
// It also checks puts, reads, a range, a transaction and a watch across all shards, before and
// after a full restart. It fails if one of them is wrong, or if an idle member exceeds -bound.
func manyShards(opts *cluster.Options) func(context.Context) error {
	shards := flag.Int("shards", 1000, "number of shards")
	bound := flag.Float64("bound", 0.3, "the most CPU cores that an idle member may use")
	flag.IntVar(&opts.Members, "members", 3, "number of members")
	idle := idleFlags(20*time.Second, 30*time.Second)
	return func(ctx context.Context) error {
		one, many := &shardRun{shards: 1}, &shardRun{shards: *shards}
		if err := one.run(ctx, *opts, idleOptions{settle: idle.settle, duration: idle.duration}); err != nil {
			return fmt.Errorf("with one shard: %w", err)
		}
		if err := many.run(ctx, *opts, *idle); err != nil {
			return fmt.Errorf("with %d shards: %w", *shards, err)
		}
		header(fmt.Sprint(opts.Members, " members"), "1 shard", fmt.Sprint(*shards, " shards"), "per additional shard and member")
		compare := func(what, unit string, a, b float64, smallUnit string, scale float64) {
			each := ""
			if smallUnit != "" && *shards > 1 {
				each = fmt.Sprintf("%.1f %s", (b-a)/float64(*shards-1)*scale, smallUnit)
			}
			row(what, fmt.Sprintf("%.2f %s", a, unit), fmt.Sprintf("%.2f %s", b, unit), each)
		}
		cores := slices.Max(many.usage.cores)
		compare("first start, until all shards accept a write", "s", one.start.Seconds(), many.start.Seconds(), "ms", 1000)
		compare("full restart, until all shards accept a write", "s", one.restart.Seconds(), many.restart.Seconds(), "ms", 1000)
		compare("failover after kill -9 of the busiest member", "s", one.failover.Seconds(), many.failover.Seconds(), "ms", 1000)
		compare("idle CPU of the busiest member", "cores", slices.Max(one.usage.cores), cores, "µs/s", 1e6)
		compare("memory of the largest member (RSS)", "MiB", float64(one.usage.rss)/(1<<20), float64(many.usage.rss)/(1<<20), "KiB", 1024)
		compare("most file descriptors of a member", "", float64(one.usage.fds), float64(many.usage.fds), "descriptors", 1)
		compare("a watch receives one event from each shard", "s", one.requests.watch.Seconds(), many.requests.watch.Seconds(), "", 0)
		compare("a linearizable range over all shards", "s", one.requests.scan.Seconds(), many.requests.scan.Seconds(), "", 0)
		compare("a transaction over 10 shards", "s", one.requests.txn.Seconds(), many.requests.txn.Seconds(), "", 0)
		return check(cores <= *bound, "an idle member uses %.2f cores, at most %.2f", cores, *bound)
	}
}

// shardRun holds one cluster with a given number of shards, and the results that were measured on
// it.
type shardRun struct {
	testbed
	shards                   int
	start, restart, failover time.Duration
	usage                    usage
	requests                 requestTimes
}

func (r *shardRun) run(ctx context.Context, opts cluster.Options, idle idleOptions) error {
	var keys []string
	for i := 1; i < r.shards; i++ {
		keys = append(keys, shardKey(i))
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	began := time.Now()
	return withCluster(ctx, opts, append(splitAt(keys...), "--enable-pprof"), func(b testbed) (err error) {
		r.testbed = b
		if r.start, r.requests, err = r.verify(ctx, began); err != nil {
			return err
		}
		if r.usage, err = r.idle(ctx, idle); err != nil {
			return err
		}
		logf("%d shards: idle members use %.3f cores", r.shards, r.usage.cores)
		if err := r.killBusiest(ctx); err != nil {
			return fmt.Errorf("after the loss of a member: %w", err)
		}
		if err := r.StopAll(ctx); err != nil {
			return err
		}
		began = time.Now()
		if err = r.StartAll(ctx); err == nil {
			r.restart, _, err = r.verify(ctx, began)
		}
		if err != nil {
			return fmt.Errorf("after the restart: %w", err)
		}
		return nil
	})
}

// killBusiest kills the member that used the most CPU while idle, which usually owns the shards. It
// measures the time until all shards accept a write, and then restarts the member.
func (r *shardRun) killBusiest(ctx context.Context) error {
	if len(r.Members) < 3 {
		return nil
	}
	i := slices.Index(r.usage.cores, slices.Max(r.usage.cores))
	cli, err := r.Client(slices.Concat(r.Members[:i], r.Members[i+1:])...)
	if err != nil {
		return err
	}
	defer cli.Close()
	if err := r.Members[i].Kill(); err != nil {
		return err
	}
	began := time.Now()
	if err := r.putEach(ctx, cli, true); err != nil {
		return err
	}
	r.failover = time.Since(began)
	return r.StartAll(ctx)
}
