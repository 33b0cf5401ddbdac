package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/expiry"
)

// leases expires many leases at once and measures the effect on other clients. See package expiry.
func leases(opts *cluster.Options) func(context.Context) error {
	o := expiry.Options{Log: logf}
	split := flag.Bool("split", true, "spread the leases, their keys and the writers' keys over several shards")
	factor := flag.Float64("factor", 3, "the highest allowed ratio of write p99 during expiry to quiet p99")
	flag.IntVar(&o.Leases, "leases", 10000, "number of leases")
	flag.Int64Var(&o.TTL, "ttl", 60, "their TTL in seconds")
	flag.IntVar(&o.Writers, "writers", 8, "number of writing clients")
	flag.DurationVar(&o.Pace, "pace", 5*time.Millisecond, "pause between a client's writes")
	flag.DurationVar(&o.Quiet, "quiet", 15*time.Second, "how long to measure quiet writes")
	return func(ctx context.Context) error {
		var args []string
		if *split {
			args = splitAt(fmt.Sprintf("expiry/lease/%06d", o.Leases/2), "expiry/writer/", fmt.Sprint("expiry/writer/", o.Writers/2))
		}
		var r *expiry.Report
		if err := withCluster(ctx, *opts, args, func(b testbed) (err error) {
			ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), 10*time.Minute)
			defer cancel()
			r, err = expiry.Run(ctx, b.cli, o)
			return err
		}); err != nil {
			return err
		}
		fmt.Print(r)
		maxLate := time.Duration(o.Leases) * time.Millisecond
		quiet, storm := float64(expiry.Quantile(r.Quiet, 0.99)), float64(expiry.Quantile(r.Storm, 0.99))
		return errors.Join(
			check(r.Early == 0, "no lease expired early"),
			check(r.LastLate() <= maxLate, "the last lease is at most %v late", maxLate),
			check(storm <= *factor*quiet, "write p99 is %.1f× its quiet value, at most %.1f×", storm/quiet, *factor),
		)
	}
}
