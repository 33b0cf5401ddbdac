package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/steady"
)

// operations runs each kind of planned maintenance under a steady load, and compares the latency
// with that of the load alone. It fails if a client sees an error, if a watch misses or repeats a
// write, or if a request or event takes longer than -bound.
func operations(opts *cluster.Options) func(context.Context) error {
	plan := steady.Plan{Log: logf}
	kvctl := adminFlags(opts, 4) // shards have three replicas, so moves need a fourth member
	etcd := flag.String("etcd", "", "the etcd `binary`: restart etcd members instead, for comparison")
	connections := flag.Int("clients", 3, "number of clients, each connected to all members and with its own watch")
	bound := flag.Duration("bound", time.Second, "the longest allowed latency of a request or event")
	flag.IntVar(&plan.Writers, "writers", 4, "number of writers, which share the clients")
	flag.IntVar(&plan.Splits, "splits", 100, "number of splits")
	flag.IntVar(&plan.Merges, "merges", 50, "number of merges")
	flag.IntVar(&plan.Transfers, "transfers", 100, "number of ownership transfers")
	flag.IntVar(&plan.Moves, "moves", 50, "number of replica moves")
	flag.IntVar(&plan.Restarts, "restarts", 1, "number of rolling restarts")
	flag.DurationVar(&plan.Quiet, "quiet", 20*time.Second, "how long the load runs alone, before and after")
	return func(ctx context.Context) error {
		plan.Kvctl = *kvctl
		if *etcd != "" {
			opts.Binary, plan = *etcd, steady.Plan{Writers: plan.Writers, Restarts: plan.Restarts, Quiet: plan.Quiet, Log: logf}
		}
		var figures []steady.Figures
		failed := withCluster(ctx, *opts, nil, func(b testbed) (err error) {
			clients := make([]*clientv3.Client, *connections)
			for i := range clients {
				// Create clients with etcd's default settings, instead of using the test cluster's
				// own client, whose settings differ.
				if clients[i], err = clientv3.New(clientv3.Config{Endpoints: b.Endpoints()}); err != nil {
					return err
				}
				defer clients[i].Close()
			}
			figures, err = plan.Run(ctx, b.Cluster, clients)
			return err
		})
		steady.Print(os.Stdout, figures)
		fmt.Println()
		for _, f := range figures {
			longest := max(f.Longest, f.WatchLongest)
			failed = errors.Join(failed, check(longest <= *bound, "%s (from %s): longest wait %v, at most %v; %s; %s",
				f.Name, f.Began.UTC().Format(time.TimeOnly), longest.Round(time.Millisecond), *bound, f.Slowest, f.WatchSlowest))
		}
		return failed
	}
}
