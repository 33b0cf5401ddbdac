package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/internal/load"
)

const quietTenant, noisyTenant, otherTenant = 0, 1, 2

// rateLimited measures the put latency of a quiet tenant in three cases: alone, next to a noisy
// tenant with a rate limit, and next to a noisy tenant without a rate limit.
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
	latencies, err := r.timePuts(ctx, quietTenant, interval, duration)
	return latencies.Quantile(0.99), err
}

// timePuts sends one put per interval to a tenant, and returns their latencies.
func (r *tenantRun) timePuts(ctx context.Context, tenant int, interval, duration time.Duration) (load.Latencies, error) {
	var puts load.Recorder
	err := r.with(tenant, func(cli *clientv3.Client) error {
		// Do not time the first put, because it also opens the connection and wakes the tenant if
		// it is idle.
		if _, err := cli.Put(ctx, "quiet", "v"); err != nil {
			return err
		}
		g := load.New(ctx)
		g.Loop(1, interval, func(_, _ int) error {
			began := time.Now()
			_, err := cli.Put(ctx, "quiet", "v")
			return puts.Done(began, err)
		})
		timeutil.Sleep(ctx, duration)
		return cmp.Or(g.Stop(), ctx.Err())
	})
	return puts.Take(), err
}
