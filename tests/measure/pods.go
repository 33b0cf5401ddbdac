package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

// podStages is the number of equal parts of a run, each of which gets a line of results.
const podStages = 20

// storePods writes pods to one member. By default the store only grows. With -live, -rate and
// -compact it reaches the steady state of a Kubernetes cluster.
func storePods(opts *cluster.Options) func(context.Context) error {
	opts.Members = 1
	flag.StringVar(&opts.Dir, "dir", "", "`directory` in which to keep data and logs (default: a temporary one)")
	size := sizeFlag("size", 100e9, "total `size` of the writes")
	clients := flag.Int("clients", 64, "number of concurrent writers")
	live := flag.Int("live", 0, "number of pods beyond which each new pod replaces an old one (default: no limit)")
	rate := flag.Int("rate", 0, "writes per second (default: no limit)")
	compact := flag.Duration("compact", 0, "compact at this interval to the revision of one interval ago, as Kubernetes does with 5m")
	etcd := flag.String("etcd", "", "the etcd `binary`: measure etcd instead, for comparison")
	return func(ctx context.Context) error {
		var args []string
		storeDir := "shards"
		if *etcd != "" {
			storeDir = "member/snap"
			opts.Binary, args = *etcd, []string{fmt.Sprint("--quota-backend-bytes=", max(2**size, 2e9))}
		}
		return withCluster(ctx, *opts, args, func(b testbed) error {
			w, background := newPodWriter(b.cli, *clients, *live), load.New(ctx)
			defer w.stop()
			if *compact > 0 {
				b.compactEvery(ctx, background, *compact)
			}
			return errors.Join(b.measurePods(ctx, w, background, *rate, *size, storeDir), background.Stop())
		})
	}
}

func (b testbed) compactEvery(ctx context.Context, background *load.Generator, interval time.Duration) {
	var previous int64
	background.Loop(1, interval, func(_, _ int) error {
		now, err := b.cli.Put(ctx, "compact_rev_key", "")
		if err != nil {
			return err
		}
		if previous > 0 {
			_, err = b.cli.Compact(ctx, previous)
		}
		previous = now.Header.Revision
		return err
	})
}

func (b testbed) measurePods(ctx context.Context, w *podWriter, background *load.Generator, rate int, size int64, storeDir string) error {
	var peak atomic.Int64
	background.Loop(1, 200*time.Millisecond, func(_, _ int) error {
		rss, err := b.RSS()
		peak.Store(max(peak.Load(), rss))
		return err
	})
	header("time", "written, GB", "store, GB", "data directory, GB", "peak memory, GB", "writes per second", "p99", "slowest", "CPU per GB, s")
	began, rates, used := time.Now(), []float64{}, time.Duration(0)
	for stage := range int64(podStages) {
		perSecond, err := w.stage(ctx, rate, size*(stage+1)/podStages)
		disk, diskErr := diskUsage(ctx, b.Members[0].DataDir)
		store, storeErr := diskUsage(ctx, filepath.Join(b.Members[0].DataDir, storeDir))
		cpu, cpuErr := b.CPU()
		if err := errors.Join(err, diskErr, storeErr, cpuErr); err != nil {
			return err
		}
		latency := w.latency.Take()
		row(time.Since(began).Round(time.Second), gigabyteText(w.bytes.Load()), gigabyteText(store), gigabyteText(disk), gigabyteText(peak.Load()),
			int(perSecond), latency.Quantile(0.99).Round(time.Millisecond), latency.Quantile(1).Round(time.Millisecond),
			fmt.Sprintf("%.1f", (cpu-used).Seconds()/gigabytes(size/podStages)))
		rates, used = append(rates, perSecond), cpu
	}
	fmt.Printf("\nThe final write rate is %.2f× the initial one.\n", rates[podStages-1]/rates[0])
	return check(w.retries.Load() == 0, "%d failed writes, at most 0", w.retries.Load())
}

func gigabyteText(bytes int64) string { return fmt.Sprintf("%.3f", gigabytes(bytes)) }

// diskUsage returns the space that a directory occupies, counting hard links once.
func diskUsage(ctx context.Context, dir string) (bytes int64, err error) {
	// du fails if a file is deleted while it runs, but still prints the sum.
	out, failure := exec.CommandContext(ctx, "du", "-sk", dir).Output()
	if _, err := fmt.Fscan(strings.NewReader(string(out)), &bytes); err != nil {
		return 0, fmt.Errorf("measuring %s: %w", dir, errors.Join(failure, err))
	}
	return bytes << 10, nil
}
