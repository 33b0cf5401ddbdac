package expiry

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/internal/load"
)

// Options configure a run.
type Options struct {
	// Leases is the number of leases, each with one key. TTL is their time to live in seconds. The
	// TTL must be longer than the time that it takes to renew all leases once.
	Leases int
	TTL    int64
	// Writers is the number of writing clients, and Pace is the pause between a client's puts.
	Writers int
	Pace    time.Duration
	// Quiet is how long writes are measured before the leases expire.
	Quiet time.Duration
	// Log, if set, reports each step.
	Log func(format string, args ...any)
}

// Report is the result of a run. Its lists are in ascending order.
type Report struct {
	Leases int
	// Early counts the leases whose key was deleted before the TTL had passed.
	Early int
	// Late holds how late each lease expired: the time from the end of its TTL until the watch
	// delivered the deletion of its key.
	Late []time.Duration
	// Quiet holds the write latencies before any lease expired. Storm holds the write latencies
	// while the leases were expiring.
	Quiet, Storm []time.Duration
	// Length is the time from the first deletion to the last.
	Length time.Duration
}

const (
	leasePrefix  = "expiry/lease/"
	writerPrefix = "expiry/writer/"
	// concurrency is the number of leases that are granted or renewed at a time.
	concurrency = 64
)

// Quantile returns the q-quantile of sorted durations.
func Quantile(sorted []time.Duration, q float64) time.Duration {
	return load.Latencies(sorted).Quantile(q)
}

// LastLate returns the longest delay of an expiry.
func (r *Report) LastLate() time.Duration { return Quantile(r.Late, 1) }

// String formats the report.
func (r *Report) String() string {
	summary := func(took load.Latencies, unit time.Duration) string {
		at := func(q float64) time.Duration { return took.Quantile(q).Round(unit) }
		return fmt.Sprintf("p50 %v, p99 %v, max %v", at(0.5), at(0.99), at(1))
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%d leases expired within %v, %d of them early\n", r.Leases, r.Length.Round(time.Millisecond), r.Early)
	fmt.Fprintf(&b, "late: %s\n", summary(r.Late, time.Millisecond))
	fmt.Fprintf(&b, "%d quiet writes: %s\n", len(r.Quiet), summary(r.Quiet, 10*time.Microsecond))
	fmt.Fprintf(&b, "%d writes while leases expire: %s\n", len(r.Storm), summary(r.Storm, 10*time.Microsecond))
	return b.String()
}

// lease records when a lease's last keep-alive was sent and when it was acknowledged. The lease
// must not expire within one TTL of the send time. An expiry more than one TTL after the
// acknowledgment counts as late.
type lease struct {
	id          clientv3.LeaseID
	sent, acked time.Time
}

// Run grants the leases, renews all of them at the same time, and watches them expire.
func Run(ctx context.Context, cli *clientv3.Client, o Options) (*Report, error) {
	log := o.Log
	if log == nil {
		log = func(string, ...any) {}
	}
	leases := make([]lease, o.Leases)
	log("granting %d leases of %d s, each with a key", o.Leases, o.TTL)
	if err := load.Each(ctx, o.Leases, concurrency, func(ctx context.Context, i int) error {
		g, err := cli.Grant(ctx, o.TTL)
		if err != nil {
			return fmt.Errorf("grant lease %d: %w", i, err)
		}
		leases[i].id = g.ID
		_, err = cli.Put(ctx, fmt.Sprintf("%s%06d", leasePrefix, i), "x", clientv3.WithLease(g.ID))
		return err
	}); err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var puts load.Recorder
	writers := load.New(running)
	writers.Loop(o.Writers, 0, func(writer, n int) error {
		timeutil.Sleep(running, o.Pace)
		began := time.Now()
		_, err := cli.Put(running, fmt.Sprintf("%s%d/%d", writerPrefix, writer, n%100), strings.Repeat("v", 256))
		return puts.Done(began, err)
	})
	log("measuring quiet writes for %v", o.Quiet)
	if !timeutil.Sleep(ctx, o.Quiet) {
		return nil, ctx.Err()
	}
	r := &Report{Leases: o.Leases, Quiet: puts.Take()}
	events := cli.Watch(running, leasePrefix, clientv3.WithPrefix(), clientv3.WithFilterPut())
	log("renewing all leases")
	if err := load.Each(ctx, o.Leases, concurrency, func(ctx context.Context, i int) error {
		l := &leases[i]
		l.sent = time.Now()
		_, err := cli.KeepAliveOnce(ctx, l.id)
		l.acked = time.Now()
		if err != nil {
			return fmt.Errorf("keep lease %d alive: %w", i, err)
		}
		return nil
	}); err != nil {
		return nil, err
	}
	log("waiting for all leases to expire")
	first, err := r.watch(ctx, events, leases, o)
	if err != nil {
		return nil, err
	}
	stop()
	if err := writers.Stop(); err != nil {
		return nil, fmt.Errorf("writes while leases expired: %w", err)
	}
	r.Storm = puts.TakeSince(first)
	slices.Sort(r.Late)
	return r, nil
}

// watch waits for the deletion of all leased keys, and returns the time of the first.
func (r *Report) watch(ctx context.Context, events clientv3.WatchChan, leases []lease, o Options) (first time.Time, err error) {
	ttl := time.Duration(o.TTL) * time.Second
	gone := make([]bool, len(leases))
	for len(r.Late) < len(leases) {
		resp, ok := <-events
		if !ok {
			return first, errors.Join(ctx.Err(), fmt.Errorf("the watch ended with %d of %d leases left", len(leases)-len(r.Late), len(leases)))
		}
		if err := resp.Err(); err != nil {
			return first, fmt.Errorf("watch: %w", err)
		}
		now := time.Now()
		if first.IsZero() {
			first = now
		}
		r.Length = now.Sub(first)
		for _, ev := range resp.Events {
			i, err := strconv.Atoi(strings.TrimPrefix(string(ev.Kv.Key), leasePrefix))
			if err != nil || i < 0 || i >= len(leases) || ev.Type != mvccpb.DELETE {
				return first, fmt.Errorf("unexpected event: %v", ev)
			}
			if gone[i] {
				return first, fmt.Errorf("key %d was deleted twice", i)
			}
			gone[i] = true
			if now.Before(leases[i].sent.Add(ttl)) {
				r.Early++
			}
			r.Late = append(r.Late, now.Sub(leases[i].acked.Add(ttl)))
		}
	}
	return first, nil
}
