package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

const (
	quietTenant, noisyTenant = 0, 1
	// memoryLimit is the memory that no member may exceed under heavy requests.
	memoryLimit = 512 << 20
)

// rateLimited measures a quiet tenant alone, and next to a noisy one with and without a rate limit.
func (r *tenantRun) rateLimited(ctx context.Context) error {
	const clients, interval, duration = 100, 10 * time.Millisecond, 20 * time.Second
	alone, err := r.quietP99(ctx, interval, duration)
	if err != nil {
		return err
	}
	row("p99 of a quiet tenant's puts", alone.Round(100*time.Microsecond))
	for _, limit := range []uint64{500, 0} {
		change := &kvdpb.TenantChangeRequest{Name: tenantName(noisyTenant), Settings: &kvdpb.TenantSettings{Writes: &limit}}
		if _, err := r.admin.Change(ctx, change); err != nil {
			return err
		}
		if err := r.with(noisyTenant, func(cli *clientv3.Client) error {
			running, stop := context.WithCancel(ctx)
			noise := load.New(running)
			defer noise.Stop() // puts above the limit may fail
			defer stop()
			var puts load.Recorder
			noise.Loop(clients, 0, func(i, _ int) error {
				began := time.Now()
				_, err := cli.Put(running, fmt.Sprint("noise", i), strings.Repeat("v", 256))
				return puts.Done(began, err)
			})
			began := time.Now()
			p99, err := r.quietP99(ctx, interval, duration)
			if err == nil {
				rate := float64(len(puts.Take())) / time.Since(began).Seconds()
				row(fmt.Sprintf("next to %d clients of a tenant with `--writes %d`", clients, limit),
					fmt.Sprintf("%.1f× that, at %.0f puts per second", p99.Seconds()/alone.Seconds(), rate))
			}
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// quietP99 sends one put per interval to the quiet tenant, and returns their p99 latency.
func (r *tenantRun) quietP99(ctx context.Context, interval, duration time.Duration) (time.Duration, error) {
	var puts load.Recorder
	err := r.with(quietTenant, func(cli *clientv3.Client) error {
		// The first put connects, and wakes the tenant.
		if _, err := cli.Put(ctx, "quiet", "v"); err != nil {
			return err
		}
		g := load.New(ctx)
		g.Loop(1, interval, func(_, _ int) error {
			began := time.Now()
			_, err := cli.Put(ctx, "quiet", "v")
			return puts.Done(began, err)
		})
		pause.For(ctx, duration)
		return cmp.Or(g.Stop(), ctx.Err())
	})
	return puts.Take().Quantile(0.99), err
}

// heavy measures a quiet tenant, and the members' peak memory, while another tenant without rate
// limits sends each kind of load. It fails if a member exceeds memoryLimit.
func (r *tenantRun) heavy(ctx context.Context, opts cluster.Options, kinds []string) (failed error) {
	header("Load", "Quiet p99 alone", "Quiet p99 with load", "Ratio", "Peak memory", "Noisy tenant")
	// These are the settings that kvd selects in a control group with memoryLimit.
	opts.Env = []string{fmt.Sprint("GOMEMLIMIT=", memoryLimit/2)}
	opts.Args = append(opts.Args, fmt.Sprint("--block-cache-bytes=", memoryLimit/6), fmt.Sprint("--memtable-bytes=", memoryLimit/12))
	for _, kind := range kinds {
		if err := r.run(ctx, opts, func(ctx context.Context) error { return r.measureLoad(ctx, kind) }); err != nil {
			failed = errors.Join(failed, fmt.Errorf("load %s: %w", kind, err))
		}
	}
	return failed
}

// measureLoad measures one kind of load.
func (r *tenantRun) measureLoad(ctx context.Context, kind string) error {
	const interval = 4 * time.Millisecond
	if err := load.Each(ctx, 2, 1, r.createOne); err != nil {
		return err
	}
	if err := r.with(noisyTenant, func(cli *clientv3.Client) error { return fill(ctx, cli) }); err != nil {
		return err
	}
	pause.For(ctx, warmUp)
	alone, err := r.quietP99(ctx, interval, r.phase)
	if err != nil {
		return err
	}
	var loaded time.Duration
	summary, err := r.under(ctx, kind, func() (err error) {
		loaded, err = r.quietP99(ctx, interval, r.phase)
		return err
	})
	peak, peakErr := r.peakMemory()
	if err := errors.Join(err, peakErr); err != nil {
		return err
	}
	fmt.Printf("| %s | %.1f ms | %.1f ms | %.1f× | %d MiB | %s |\n",
		kind, 1e3*alone.Seconds(), 1e3*loaded.Seconds(), loaded.Seconds()/alone.Seconds(), peak>>20, summary)
	if peak > memoryLimit {
		return fmt.Errorf("a member used %d MiB", peak>>20)
	}
	return nil
}

// under runs measure during a load, and returns the load's summary. The load runs in a process of
// its own, by default at the lowest priority, because real clients do not use the members'
// CPUs.
func (r *tenantRun) under(ctx context.Context, kind string, measure func() error) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", err
	}
	// The quiet tenant is connected to the same member.
	address := strings.TrimPrefix(r.Members[0].ClientURL, "http://")
	sender := exec.CommandContext(ctx, "nice", "-n", fmt.Sprint(r.nice), self,
		"manytenants", "-loads", kind, "-send-to", address, "-phase", (r.phase + warmUp).String())
	var out strings.Builder
	sender.Stdout, sender.Stderr = &out, os.Stderr
	if err := sender.Start(); err != nil {
		return "", err
	}
	pause.For(ctx, warmUp)
	profiled := make(chan error, 1)
	go func() { profiled <- r.profileLoad(ctx, kind) }()
	err = errors.Join(measure(), <-profiled, sender.Wait())
	return strings.TrimSpace(out.String()), err
}

func (r *tenantRun) profileLoad(ctx context.Context, kind string) error {
	if r.profileDir == "" {
		return nil
	}
	dir := r.profileDir + "/" + kind
	return r.Members[0].Profiles(ctx, dir, fmt.Sprint("profile?seconds=", max(int(r.phase.Seconds())-1, 1)), "heap")
}

var peakLine = regexp.MustCompile(`VmHWM:\s+(\d+) kB`)

// peakMemory returns the largest resident memory that any member has had.
func (r *tenantRun) peakMemory() (peak int64, err error) {
	for _, m := range r.Members {
		if !m.Running() {
			return 0, fmt.Errorf("member %s has exited", m.Name)
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.Pid()))
		match := peakLine.FindSubmatch(status)
		if match == nil {
			return 0, errors.Join(fmt.Errorf("cannot read the peak memory of member %s", m.Name), err)
		}
		kb, _ := strconv.ParseInt(string(match[1]), 10, 64) // digits only
		peak = max(peak, kb<<10)
	}
	return peak, nil
}
