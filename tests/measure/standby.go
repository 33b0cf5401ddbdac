package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
)

// standbyRun holds the options of the measurement of standbys.
type standbyRun struct {
	*idleOptions
	kvd, etcd              cluster.Options
	kvctl                  *string
	clients, rate, tenants int
	rounds                 int
	phase                  time.Duration
}

// standby measures a standby's lag at etcd's peak write rate, the CPU time that it costs etcd
// compared with one watcher of all keys, and the CPU use of many idle standbys.
func standby(opts *cluster.Options) func(context.Context) error {
	r := &standbyRun{idleOptions: idleFlags(90*time.Second, 30*time.Second), kvctl: flag.String("kvctl", "bin/kvctl", "the kvctl `binary`")}
	flag.IntVar(&opts.Members, "members", 1, "number of the standby's members")
	flag.StringVar(&r.etcd.Binary, "etcd", ".tools/etcd/3.6/etcd", "the etcd `binary`")
	flag.IntVar(&r.clients, "clients", 256, "number of clients that write at the peak rate")
	flag.IntVar(&r.rate, "rate", 1000, "puts per second while the source's CPU time is measured")
	flag.IntVar(&r.rounds, "rounds", 3, "how often to measure the source's CPU time")
	flag.IntVar(&r.tenants, "tenants", 100, "number of idle standbys")
	flag.DurationVar(&r.phase, "phase", 20*time.Second, "duration of each write load")
	return func(ctx context.Context) error {
		if min(r.clients, r.rate, r.rounds, r.tenants) < 1 {
			return errors.New("-clients, -rate, -rounds and -tenants must be at least 1")
		}
		ctx, cancel := context.WithTimeout(ctx, 30*time.Minute)
		defer cancel()
		r.kvd = *opts
		return errors.Join(r.lag(ctx), r.sourceCPU(ctx), r.idleStandbys(ctx))
	}
}

// withStandby calls measure once a new standby of source is current.
func (r *standbyRun) withStandby(ctx context.Context, source testbed, measure func(testbed) error) error {
	return withCluster(ctx, r.kvd, []string{"--standby-of=" + source.Endpoints()[0]}, func(b testbed) error {
		if err := r.awaitCurrent(ctx, b); err != nil {
			return err
		}
		return measure(b)
	})
}

func (r *standbyRun) awaitCurrent(ctx context.Context, b testbed, flags ...string) error {
	return probe.Until(ctx, 200*time.Millisecond, func(ctx context.Context) error {
		_, err := b.Kvctl(ctx, *r.kvctl, append(flags, "standby", "status")...)
		return err
	})
}

var standbyValue = strings.Repeat("v", 256)

func putToSource(ctx context.Context, source testbed, n int) (revision int64, _ error) {
	resp, err := source.cli.Put(ctx, fmt.Sprint("key/", n%10_000), standbyValue)
	if err != nil {
		return 0, err
	}
	return resp.Header.Revision, nil
}

// lag measures the time from the acknowledgment of a write until the standby can read it.
func (r *standbyRun) lag(ctx context.Context) error {
	return withCluster(ctx, r.etcd, nil, func(source testbed) error {
		return r.withStandby(ctx, source, func(b testbed) error {
			var puts atomic.Int64
			writers, began := load.New(ctx), time.Now()
			writers.Loop(r.clients, 0, func(int, int) error {
				_, err := putToSource(ctx, source, int(puts.Add(1)))
				return err
			})
			var lags []time.Duration
			var err error
			for ; err == nil && time.Since(began) < r.phase; timeutil.Sleep(ctx, 100*time.Millisecond) {
				var revision int64
				if revision, err = putToSource(ctx, source, 0); err != nil {
					break
				}
				written := time.Now()
				err = probe.Until(ctx, 5*time.Millisecond, func(ctx context.Context) error {
					_, err := b.cli.Get(ctx, "key/0", clientv3.WithRev(revision))
					return err
				})
				lags = append(lags, since(written))
			}
			rate := float64(puts.Load()) / time.Since(began).Seconds()
			if err = errors.Join(err, writers.Stop()); err != nil {
				return err
			}
			sorted := load.Sorted(lags)
			header("etcd's puts per second", "median lag", "maximum lag")
			row(int(rate), sorted.Quantile(0.5), sorted.Quantile(1))
			return check(sorted.Quantile(1) < 2*time.Second, "the lag at etcd's peak write rate stays under 2 s")
		})
	})
}

// sourceCPU sends the same puts to an etcd with a watcher and to one with a standby. Both run at
// the same time, because busy neighbors inflate a process's CPU time.
func (r *standbyRun) sourceCPU(ctx context.Context) error {
	var watched, followed time.Duration
	write := func(source testbed, total *time.Duration) error {
		before, err := source.CPU()
		began, puts := time.Now(), r.rate*int(r.phase.Seconds())
		errWrite := load.Each(ctx, puts, r.clients, func(ctx context.Context, n int) error {
			timeutil.Sleep(ctx, time.Until(began.Add(time.Duration(n)*time.Second/time.Duration(r.rate))))
			_, err := putToSource(ctx, source, n)
			return err
		})
		after, errAfter := source.CPU()
		*total += after - before
		return errors.Join(err, errWrite, errAfter)
	}
	compare := func(withWatcher, withStandby testbed) error {
		watcher, err := withWatcher.Client() // on the writers' connection, events would share their packets
		if err != nil {
			return err
		}
		defer watcher.Close()
		events := watcher.Watch(ctx, "", clientv3.WithPrefix())
		go func() {
			for range events { // ends when the client is closed
			}
		}()
		return r.withStandby(ctx, withStandby, func(testbed) error {
			var both errgroup.Group
			both.Go(func() error { return write(withWatcher, &watched) })
			both.Go(func() error { return write(withStandby, &followed) })
			return both.Wait()
		})
	}
	for range r.rounds {
		err := withCluster(ctx, r.etcd, nil, func(first testbed) error {
			return withCluster(ctx, r.etcd, nil, func(second testbed) error { return compare(first, second) })
		})
		if err != nil {
			return err
		}
	}
	header("puts per second", "etcd's CPU time with one watcher", "with a standby", "ratio")
	ratio := followed.Seconds() / watched.Seconds()
	row(r.rate, watched, followed, fmt.Sprintf("%.2f×", ratio))
	return check(ratio <= 1, "a standby costs etcd no more CPU time than a watcher")
}

// idleStandbys lets many tenants follow one idle etcd.
func (r *standbyRun) idleStandbys(ctx context.Context) error {
	return withCluster(ctx, r.etcd, nil, func(source testbed) error {
		if _, err := putToSource(ctx, source, 0); err != nil {
			return err
		}
		return withCluster(ctx, r.kvd, []string{"--tenant-domain=" + cluster.TenantDomain, "--enable-pprof"}, func(b testbed) error {
			err := load.Each(ctx, r.tenants, 4, func(ctx context.Context, i int) error {
				if _, err := kvdpb.NewTenantAdminClient(b.cli.ActiveConnection()).Create(ctx, &kvdpb.TenantCreateRequest{Name: tenantName(i)}); err != nil {
					return err
				}
				if _, err := b.Kvctl(ctx, *r.kvctl, "--tenant", tenantName(i), "standby", "start", "--from", source.Endpoints()[0]); err != nil {
					return err
				}
				return r.awaitCurrent(ctx, b, "--tenant", tenantName(i))
			})
			if err != nil {
				return err
			}
			used, err := b.idle(ctx, *r.idleOptions)
			if err != nil {
				return err
			}
			cores := 0.0
			for _, one := range used.cores {
				cores += one
			}
			header("idle standbys", "members", "cores of all members", "memory of a member in MiB")
			row(r.tenants, len(b.Members), fmt.Sprintf("%.3f", cores), used.rss>>20)
			return check(cores < 0.2, "%d idle standbys use under 0.2 cores", r.tenants)
		})
	})
}
