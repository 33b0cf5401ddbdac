package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

const (
	// minThroughputRatio and maxP99Ratio limit how much stalled transactions may slow down
	// unrelated clients (bystanders). Each is a ratio of the result during a fault to the result
	// without a fault.
	minThroughputRatio = 0.9
	maxP99Ratio        = 2.0
	// These constants bound the latency of puts to the keys that the stalled transactions use. At
	// least one put must take longer than minStall, which proves that the transactions did stall.
	// No put may take longer than maxStall.
	minStall = 50 * time.Millisecond
	maxStall = 5 * time.Second
)

// bystanderKinds lists the kinds of requests that unrelated clients (bystanders) send. Stalled
// transactions on other keys must not slow them down.
var bystanderKinds = [...]string{"put", "get", "watch"}

// bystanders measures how stalled transactions affect unrelated clients (bystanders).
//
// Three members serve eight shards, and the third member owns none of them. The bystanders put,
// read and watch keys of five shards through the first two members. Other clients send transactions
// across two other shards through the third member. Periods without a fault alternate with these
// two faults:
//
//   - Abandoned: the third member is repeatedly paused and resumed. The transactions that it
//     coordinates stay prepared until other members resolve them.
//   - Slow: the third member's network is slow, so transactions hold their latches for a long time.
//
// The measurement fails if a bystander's request fails, or if a fault degrades the bystanders'
// median results beyond minThroughputRatio or maxP99Ratio.
func bystanders(opts *cluster.Options) func(context.Context) error {
	r := &bystanderRun{throughput: map[string][]float64{}, p99: map[string][]float64{}}
	rounds := flag.Int("rounds", 5, "number of phases with each fault")
	flag.DurationVar(&r.phase, "phase", 4*time.Second, "length of a phase")
	return func(ctx context.Context) error {
		opts.Network = true
		err := withCluster(ctx, *opts, splitAt("s1", "s2", "s3", "s4", "s5", "s6", "s7"), func(b testbed) error {
			r.testbed = b
			return r.run(ctx, *rounds)
		})
		return errors.Join(err, r.report())
	}
}

type bystanderRun struct {
	testbed
	phase time.Duration
	// latencies has one recorder for each entry of bystanderKinds, in the same order. probes
	// records the latency of puts to the keys that the stalled transactions use.
	latencies [len(bystanderKinds)]load.Recorder
	probes    load.Recorder
	// throughput and p99 hold the ratios of the results with a fault to the results without one.
	// The map key names the kind of request and the fault. Each repetition of the measurement
	// appends one ratio.
	throughput, p99 map[string][]float64
	// stall is the longest time that a put to one of the transactions' keys took during a fault.
	// quietStall is the longest such time without a fault.
	stall, quietStall time.Duration
}

func (r *bystanderRun) run(ctx context.Context, rounds int) (err error) {
	clients := make([]*clientv3.Client, len(r.Members))
	for i, m := range r.Members {
		if clients[i], err = r.Client(m); err != nil {
			return err
		}
		defer clients[i].Close()
	}
	if err := drain(ctx, r.Members[2], clients[2]); err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	requests := r.startLoad(running, clients)
	defer func() {
		stop()
		err = errors.Join(err, requests.Stop())
	}()
	if _, _, err := r.measure(ctx, noFault); err != nil { // warm-up run, whose result is discarded
		return err
	}
	for n := range rounds {
		for _, fault := range []struct {
			name   string
			inject func(context.Context) error
		}{{"abandoned", r.stutter}, {"slow", r.delay}} {
			quiet, quietStall, quietErr := r.measure(ctx, noFault)
			faulty, stall, err := r.measure(ctx, fault.inject)
			if err := cmp.Or(quietErr, err); err != nil {
				return err
			}
			r.stall, r.quietStall = max(r.stall, stall), max(r.quietStall, quietStall)
			for i, kind := range bystanderKinds {
				name := fmt.Sprintf("%s with %s transactions", kind, fault.name)
				r.throughput[name] = append(r.throughput[name], faulty[i].rate/quiet[i].rate)
				r.p99[name] = append(r.p99[name], faulty[i].p99/quiet[i].p99)
			}
			logf("round %d of %d: a put waits up to %v for %s transactions", n+1, rounds, stall.Round(time.Millisecond), fault.name)
		}
	}
	return nil
}

// startLoad starts all clients. clients has one connection per member.
func (r *bystanderRun) startLoad(ctx context.Context, clients []*clientv3.Client) *load.Generator {
	unrelated := func() string { return fmt.Sprintf("s%d/u%02d", rand.IntN(5), rand.IntN(50)) }
	contended := func(shard int) string { return fmt.Sprintf("s%d/t%02d", shard, rand.IntN(50)) }
	puts, gets, events := &r.latencies[0], &r.latencies[1], &r.latencies[2]
	g := load.New(ctx)
	g.Loop(8, 0, func(i, _ int) error {
		began := time.Now()
		_, err := clients[i%2].Put(ctx, unrelated(), fmt.Sprint(began.UnixNano()))
		return puts.Done(began, err)
	})
	g.Loop(8, 0, func(i, _ int) error {
		began := time.Now()
		_, err := clients[i%2].Get(ctx, unrelated())
		return gets.Done(began, err)
	})
	watch := clients[1].Watch(ctx, "s0/", clientv3.WithRange("s5/"))
	g.Loop(1, 0, func(_, _ int) error {
		resp, open := <-watch
		if !open {
			timeutil.Sleep(ctx, time.Second)
			return errors.New("the watch ended")
		}
		for _, ev := range resp.Events {
			// Measure from the start of the put to the arrival of its event. The put has stored its
			// start time as the key's value.
			began, err := strconv.ParseInt(string(ev.Kv.Value), 10, 64)
			if err := events.Done(time.Unix(0, began), err); err != nil {
				return err
			}
		}
		return resp.Err()
	})
	g.Loop(1, 20*time.Millisecond, func(_, _ int) error {
		began := time.Now()
		_, err := clients[0].Put(ctx, contended(6+rand.IntN(2)), "probe")
		return r.probes.Done(began, err)
	})
	g.Loop(8, 0, func(_, _ int) error {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		// The faults make many of these transactions fail.
		_, _ = clients[2].Txn(ctx).Then(clientv3.OpPut(contended(6), "x"), clientv3.OpPut(contended(7), "y")).Commit()
		return nil
	})
	return g
}

// phaseResult holds the measurements for one kind of request in one phase: the requests per second,
// and their p99 latency in seconds.
type phaseResult struct{ rate, p99 float64 }

// measure injects the fault for the duration r.phase. It returns the throughput and latency of each
// kind of request in bystanderKinds. It also returns the longest latency of a put to the keys that
// the stalled transactions use.
func (r *bystanderRun) measure(ctx context.Context, fault func(context.Context) error) ([]phaseResult, time.Duration, error) {
	for i := range r.latencies {
		r.latencies[i].Take()
	}
	r.probes.Take()
	began := time.Now()
	during, cancel := context.WithTimeout(ctx, r.phase)
	defer cancel()
	err := fault(during)
	seconds := time.Since(began).Seconds()
	var results []phaseResult
	for i := range r.latencies {
		took := r.latencies[i].Take()
		results = append(results, phaseResult{float64(len(took)) / seconds, took.Quantile(0.99).Seconds()})
	}
	return results, r.probes.Take().Quantile(1), cmp.Or(err, ctx.Err())
}

func (r *bystanderRun) report() (failed error) {
	median := func(all []float64) float64 { return slices.Sorted(slices.Values(all))[len(all)/2] }
	for _, name := range slices.Sorted(maps.Keys(r.throughput)) {
		rate, p99 := median(r.throughput[name]), median(r.p99[name])
		failed = errors.Join(failed, check(rate >= minThroughputRatio && p99 <= maxP99Ratio,
			"%s: throughput %.2f× quiet (at least %.2f×), p99 %.2f× (at most %.2f×)", name, rate, minThroughputRatio, p99, maxP99Ratio))
	}
	return errors.Join(failed, check(r.stall > minStall && r.stall <= maxStall,
		"the longest put to the transactions' keys took %v (between %v and %v; in quiet phases %v)",
		r.stall.Round(time.Millisecond), minStall, maxStall, r.quietStall.Round(time.Millisecond)))
}

func noFault(ctx context.Context) error {
	<-ctx.Done()
	return nil
}

// stutter repeatedly pauses the third member, which coordinates the cross-shard transactions. Each
// pause is long enough for the other members to resolve those transactions without their
// coordinator.
func (r *bystanderRun) stutter(ctx context.Context) error {
	for m := r.Members[2]; ctx.Err() == nil; timeutil.Sleep(ctx, 300*time.Millisecond) {
		if err := m.Pause(); err != nil {
			return err
		}
		timeutil.Sleep(ctx, 1500*time.Millisecond)
		if err := m.Resume(); err != nil {
			return err
		}
	}
	return nil
}

// delay slows down all traffic to and from the third member.
func (r *bystanderRun) delay(ctx context.Context) error {
	defer r.Network.Heal()
	for other := range 2 {
		r.Network.Delay(2, other, 60*time.Millisecond, 20*time.Millisecond)
		r.Network.Delay(other, 2, 60*time.Millisecond, 20*time.Millisecond)
	}
	return noFault(ctx)
}

// drain restarts a member until it is neither an owner nor the sequencer. A member hands these
// roles over when it stops.
func drain(ctx context.Context, m *cluster.Member, cli *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		if err := m.Restart(ctx); err != nil {
			return err
		}
		if err := m.WaitHealthy(ctx); err != nil {
			return err
		}
		status, err := cli.Status(ctx, m.ClientURL)
		if err != nil {
			return err
		}
		list, err := kvdpb.NewShardAdminClient(cli.ActiveConnection()).List(ctx, &kvdpb.ShardListRequest{}, grpc.WaitForReady(true))
		if err != nil {
			return err
		}
		self := status.Header.MemberId
		if status.Leader != self && !slices.ContainsFunc(list.Shards, func(s *kvdpb.ShardInfo) bool { return s.OwnerMemberId == self }) {
			return nil
		}
	}
}
