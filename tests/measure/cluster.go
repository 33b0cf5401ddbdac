package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

// startTimeout allows for the first start of members with thousands of shards.
const startTimeout = 10 * time.Minute

// testbed is a running cluster and a client of all its members.
type testbed struct {
	*cluster.Cluster
	cli *clientv3.Client
}

// withCluster starts a cluster with extra member flags, calls measure, and removes the cluster. If
// measure fails, it prints the end of each member's log.
func withCluster(ctx context.Context, opts cluster.Options, args []string, measure func(testbed) error) error {
	opts.Args = slices.Concat(args, opts.Args)
	starting, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	c, err := cluster.Start(starting, opts)
	if err != nil {
		return err
	}
	defer c.Close()
	cli, err := c.Client()
	if err != nil {
		return err
	}
	defer cli.Close()
	if err = measure(testbed{c, cli}); err != nil && ctx.Err() == nil {
		for _, m := range c.Members {
			fmt.Fprintf(os.Stderr, "end of the log of %s:\n%s\n", m.Name, m.LogTail(4<<10))
		}
	}
	return err
}

func splitAt(keys ...string) []string {
	if len(keys) == 0 {
		return nil
	}
	return []string{"--initial-split-keys=" + strings.Join(keys, ",")}
}

// idleOptions say how to measure idle members.
type idleOptions struct {
	settle, duration time.Duration
	profileDir       string
}

func idleFlags(settle, duration time.Duration) *idleOptions {
	o := &idleOptions{}
	flag.DurationVar(&o.settle, "settle", settle, "how long to wait before measuring idle members")
	flag.DurationVar(&o.duration, "idle", duration, "how long to measure idle members")
	flag.StringVar(&o.profileDir, "profile", "", "`directory` for profiles of the members")
	return o
}

// usage is the resource use of idle members. rss and fds are the maximum over all members.
type usage struct {
	// cores has the CPU use of each member.
	cores []float64
	rss   int64
	fds   int
}

// idle measures the resource use of the members while they have no work. If o.profileDir is set, it
// also saves their profiles, which requires members that run with --enable-pprof.
func (b testbed) idle(ctx context.Context, o idleOptions) (u usage, err error) {
	timeutil.Sleep(ctx, o.settle)
	before := make([]time.Duration, len(b.Members))
	for i, m := range b.Members {
		if before[i], err = cluster.CPUTime(m.Pid()); err != nil {
			return u, err
		}
	}
	began := time.Now()
	if o.profileDir != "" {
		if err := load.Each(ctx, len(b.Members), len(b.Members), func(ctx context.Context, i int) error {
			return b.Members[i].Profiles(ctx, o.profileDir, "profile?seconds=10", "heap", "goroutine")
		}); err != nil {
			return u, err
		}
	}
	timeutil.Sleep(ctx, o.duration-time.Since(began))
	for i, m := range b.Members {
		cpu, cpuErr := cluster.CPUTime(m.Pid())
		u.cores = append(u.cores, (cpu-before[i]).Seconds()/time.Since(began).Seconds())
		rss, rssErr := cluster.RSS(m.Pid())
		fds, fdsErr := cluster.FDs(m.Pid())
		if err := errors.Join(cpuErr, rssErr, fdsErr); err != nil {
			return u, err
		}
		u.rss, u.fds = max(u.rss, rss), max(u.fds, fds)
	}
	return u, ctx.Err()
}
