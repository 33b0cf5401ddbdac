package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

const (
	// splitWindow is the time between two shard splits. If a put is sent within this time after a
	// split begins, the delay of its watch event is attributed to that split.
	splitWindow = time.Second
	// eventTimeout limits the wait for the last events.
	eventTimeout = time.Minute
)

// splits measures how long splits delay watch events. A client watches all keys while puts arrive
// at a fixed rate and shards split one at a time. It fails if a put fails or an event is missing.
func splits(opts *cluster.Options) func(context.Context) error {
	kvctl := adminFlags(opts, 3)
	count := flag.Int("splits", 20, "number of splits")
	rate := flag.Int("rate", 130, "puts per second")
	keys := flag.Int("keys", 1000, "number of keys")
	key := func(i int) string { return fmt.Sprintf("splits/%06d", i) }
	return func(ctx context.Context) error {
		if *count < 1 || *rate < 1 || *keys <= *count {
			return errors.New("-splits and -rate must be at least 1, and -keys must exceed -splits")
		}
		return withCluster(ctx, *opts, nil, func(b testbed) error {
			first, err := b.cli.Put(ctx, key(0), "first")
			if err != nil {
				return err
			}
			d := &delays{sent: map[int64]sentPut{}, seen: map[int64]time.Time{}}
			go d.follow(b.cli.Watch(ctx, "splits/", clientv3.WithPrefix(), clientv3.WithRev(first.Header.Revision+1)))
			puts := load.New(ctx)
			defer puts.Stop()
			puts.Rate(time.Second/time.Duration(*rate), func(n int) error { return d.put(ctx, b.cli, key(n*37%*keys)) })
			var began []time.Time
			timeutil.Sleep(ctx, splitWindow)
			// The split keys are evenly spaced, and in the same shuffled order in every run.
			for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(*count) {
				began = append(began, time.Now())
				if _, err := b.Kvctl(ctx, *kvctl, "shard", "split", key(1 + *keys*i / *count)); err != nil {
					return err
				}
				timeutil.Sleep(ctx, splitWindow)
			}
			if err := puts.Stop(); err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(ctx, eventTimeout)
			defer cancel()
			if err := probe.Until(ctx, 10*time.Millisecond, d.complete); err != nil {
				return err
			}
			d.print(began, *rate)
			return nil
		})
	}
}

// delays records, by revision, when a put was sent and when its event arrived.
type delays struct {
	mu   sync.Mutex
	sent map[int64]sentPut
	seen map[int64]time.Time
}

type sentPut struct {
	key string
	at  time.Time
}

func (d *delays) put(ctx context.Context, cli *clientv3.Client, key string) error {
	at := time.Now()
	resp, err := cli.Put(ctx, key, "v")
	if err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sent[resp.Header.Revision] = sentPut{key, at}
	return nil
}

func (d *delays) follow(events clientv3.WatchChan) {
	for resp := range events {
		now := time.Now()
		d.mu.Lock()
		for _, ev := range resp.Events {
			d.seen[ev.Kv.ModRevision] = now
		}
		d.mu.Unlock()
	}
}

func (d *delays) complete(context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for revision := range d.sent {
		if d.seen[revision].IsZero() {
			return fmt.Errorf("the event of revision %d is missing", revision)
		}
	}
	return nil
}

// print prints, for each split, the longest time from a put to its watch event. It considers the
// puts that were sent within splitWindow after the split began.
func (d *delays) print(splits []time.Time, rate int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	longest := make([]time.Duration, len(splits))
	for i, began := range splits {
		var key string
		for revision, put := range d.sent {
			delay := d.seen[revision].Sub(put.at).Round(100 * time.Microsecond)
			if after := put.at.Sub(began); after >= 0 && after < splitWindow && delay > longest[i] {
				longest[i], key = delay, put.key
			}
		}
		fmt.Printf("split %2d at %s: %v, an event of %s\n", i+1, began.UTC().Format("15:04:05.000"), longest[i], key)
	}
	all := load.Sorted(longest)
	fmt.Printf("%d splits at %d puts per second delayed events by %v (median), %v (longest)\n",
		len(all), rate, all.Quantile(0.5), all.Quantile(1))
}
