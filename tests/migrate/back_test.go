package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/feature/migrate/replay"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/tests/cluster"
)

// Replication from kvd back to an etcd must give both clusters the same history despite faults.
// kvd's members are killed one at a time, which makes kvd skip revisions. The etcd and the
// replication are interrupted too.
func TestRollbackReplicationSurvivesFaults(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	from := start(ctx, t, cluster.Options{Binary: binaries.kvd, Members: 3})
	to := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	client, copied := connect(t, from.Endpoints()...), connect(t, to.Endpoints()...)
	src := source.Open(source.Config{Client: client})

	var reached, skipped atomic.Int64
	killed := errors.New("killed")
	run := func() (kill func()) {
		runCtx, stop := context.WithCancelCause(ctx)
		ended := make(chan error, 1)
		go func() {
			config := replay.RollbackConfig{From: client, To: copied, ClientsMoved: true, OnProgress: func(p replay.RollbackProgress) {
				reached.Store(p.Reached)
				skipped.Store(max(skipped.Load(), p.Skipped))
			}}
			ended <- replay.RunRollback(runCtx, config)
		}()
		return func() {
			stop(killed)
			require.ErrorIs(t, <-ended, killed)
		}
	}
	kill := run()
	stop := writer(ctx, client, "steady")
	short, err := client.Grant(ctx, 2)
	require.NoError(t, err)
	long, err := client.Grant(ctx, 600)
	require.NoError(t, err)
	for i := range 10 {
		_, err = client.Put(ctx, fmt.Sprintf("leased/%d", i), "1", clientv3.WithLease([]clientv3.LeaseID{short.ID, long.ID}[i%2]))
		require.NoError(t, err)
	}
	for at := 0; at < 3000; at += 100 {
		var ops []clientv3.Op
		for i := at; i < at+100; i++ {
			ops = append(ops, clientv3.OpPut(fmt.Sprintf("many/%06d", i), "1"))
		}
		_, err := client.Txn(ctx).Then(ops...).Commit()
		require.NoError(t, err)
	}
	further := func(what string) {
		t.Helper()
		goal := reached.Load() + 50
		waitFor(ctx, t, what, func() bool { return reached.Load() >= goal })
	}
	further("the etcd follows")
	for _, m := range from.Members {
		require.NoError(t, m.Kill())
		further("the etcd follows while a member of kvd is down")
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitHealthy(ctx))
	}
	kill()
	require.NoError(t, to.Members[0].Kill())
	kill = run()
	_, err = client.Delete(ctx, "many/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.NoError(t, to.Members[0].Start())
	further("the etcd follows after both were interrupted")
	waitFor(ctx, t, "the short lease has ended", func() bool {
		got, err := client.Get(ctx, "leased/0")
		return err == nil && len(got.Kvs) == 0
	})
	require.Positive(t, stop())
	last, err := src.Revision(ctx)
	require.NoError(t, err)
	waitFor(ctx, t, "the etcd has all", func() bool { return reached.Load() >= last })

	want := events(ctx, t, client, 2, last)
	got := slices.DeleteFunc(events(ctx, t, copied, 2, last), func(e *mvccpb.Event) bool { return string(e.Kv.Key) == replay.Scratch })
	requireSameEvents(t, want, got)
	t.Logf("%d events up to revision %d, %d revisions were skipped", len(want), last, skipped.Load())
	require.Positive(t, skipped.Load(), "the lost members had kvd skip revisions")
	ttl, err := copied.TimeToLive(ctx, long.ID, clientv3.WithAttachedKeys())
	require.NoError(t, err)
	require.EqualValues(t, 600, ttl.GrantedTTL)
	require.Len(t, ttl.Keys, 5)
	waitFor(ctx, t, "the etcd has forgotten the short lease", func() bool {
		ttl, err := copied.TimeToLive(ctx, short.ID)
		return err == nil && ttl.TTL < 0
	})

	// A write by another client to the etcd must be reported as divergence, at the latest when
	// replication restarts.
	kill()
	_, err = copied.Put(ctx, "foreign", "1")
	require.NoError(t, err)
	_, err = client.Put(ctx, "own", "1")
	require.NoError(t, err)
	var diverged *replay.DivergedError
	bounded, end := context.WithTimeout(ctx, 20*time.Second)
	defer end()
	require.ErrorAs(t, replay.RunRollback(bounded, replay.RollbackConfig{From: client, To: copied}), &diverged)
}

// After a compaction, replication to the etcd resumes from the history that kvd retains below the
// compaction revision. It fails once a physical compaction discards that history too.
func TestRollbackReplicationResumesAfterCompaction(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	from := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	to := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	client, copied := connect(t, from.Endpoints()...), connect(t, to.Endpoints()...)
	waitFor(ctx, t, "kvd retains history", func() bool { return clusterStatus(ctx, client).HistoryFrom != nil })
	caughtUp := errors.New("caught up")
	writeAndResume := func(opts ...clientv3.CompactOption) (revision int64, err error) {
		for i := range 5 {
			revision = must(client.Put(ctx, fmt.Sprint("k", i%2), fmt.Sprint(i))).Header.Revision
		}
		must(client.Compact(ctx, revision, opts...))
		run, stop := context.WithCancelCause(ctx)
		defer stop(nil)
		config := replay.RollbackConfig{From: client, To: copied, ClientsMoved: true, OnProgress: func(p replay.RollbackProgress) {
			if p.Reached >= revision {
				stop(caughtUp)
			}
		}}
		return revision, replay.RunRollback(run, config)
	}
	for range 2 {
		revision, err := writeAndResume()
		require.ErrorIs(t, err, caughtUp)
		requireSameKeys(ctx, t, client, copied, revision)
	}
	_, err := writeAndResume(clientv3.WithCompactPhysical())
	require.ErrorContains(t, err, "restore a new etcd")
}

// BenchmarkBack reports how many revisions per second are replicated to an etcd with a backlog.
func BenchmarkBack(b *testing.B) {
	const revisions = 30_000
	ctx, cancel := context.WithTimeout(b.Context(), testTimeout)
	defer cancel()
	from := start(ctx, b, cluster.Options{Binary: binaries.kvd})
	client := connect(b, from.Endpoints()...)
	writers, writing := errgroup.WithContext(ctx)
	for i := range 100 {
		writers.Go(func() error {
			for n := range revisions / 100 {
				if _, err := client.Put(writing, fmt.Sprintf("key/%05d", (i*revisions/100+n)%10_000), strings.Repeat("v", 100)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(b, writers.Wait())
	for b.Loop() {
		b.StopTimer()
		to := start(ctx, b, cluster.Options{Binary: binaries.etcd})
		feeding, stop := context.WithCancelCause(ctx)
		b.StartTimer()
		copied := connect(b, to.Endpoints()...)
		err := replay.RunRollback(feeding, replay.RollbackConfig{From: client, To: copied, ClientsMoved: true, OnProgress: func(p replay.RollbackProgress) {
			if p.Reached >= p.Current {
				stop(errors.New("it has all"))
			}
		}})
		require.ErrorContains(b, err, "it has all")
	}
	b.ReportMetric(revisions*float64(b.N)/b.Elapsed().Seconds(), "revisions/s")
}
