package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/pods"
)

// steadyPodRate is the number of writes per second once the store has grown.
const steadyPodRate = 100

// capacityRun grows a store beyond the disk of any member, replaces a lost disk, and restores the
// continuous backup into an empty cluster. It fails if a write is rejected for lack of space, if a
// watch or a list misses a write, or if the restored cluster has another hash.
type capacityRun struct {
	size          int64
	clients, rate int
	maxMembers    int
	backupDir     string
	ledger        podLedger
	hash          storeHash // of the original cluster
}

func capacity(opts *cluster.Options) func(context.Context) error {
	kvctl := adminFlags(opts, 9)
	size := sizeFlag("size", 30e9, "total `size` of the writes")
	disk := sizeFlag("disk", 4e9, "mean `size` of a member's file system; they differ from it by up to a quarter")
	clients := flag.Int("clients", 512, "number of concurrent writers")
	rate := flag.Int("rate", 0, "writes per second while the store grows (default: no limit)")
	return func(ctx context.Context) (err error) {
		if opts.Dir == "" {
			if opts.Dir, err = os.MkdirTemp("", "kvd-capacity-"); err != nil {
				return err
			}
			defer os.RemoveAll(opts.Dir)
		}
		r := &capacityRun{size: *size, clients: *clients, rate: *rate, maxMembers: opts.Members}
		if r.backupDir, err = filepath.Abs(filepath.Join(opts.Dir, "backup")); err != nil {
			return err
		}
		if err := os.MkdirAll(r.backupDir, 0o700); err != nil {
			return err
		}
		original, restored := *opts, *opts
		original.Members, original.Dir, restored.Dir = 3, filepath.Join(opts.Dir, "original"), filepath.Join(opts.Dir, "restored")
		if err := withDiskCluster(ctx, original, *kvctl, *disk, func(c *diskCluster) error { return r.operate(ctx, c) }); err != nil {
			return err
		}
		return withDiskCluster(ctx, restored, *kvctl, *disk, func(c *diskCluster) error { return r.restore(ctx, c) })
	}
}

// operate runs the steps on the original cluster.
func (r *capacityRun) operate(ctx context.Context, c *diskCluster) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if _, err := c.kvctl(ctx, "backup", "start", "file://"+r.backupDir); err != nil {
		return err
	}
	go r.ledger.watch(ctx, c.cli)
	w := newPodWriter(c.cli, r.clients, 0)
	defer w.stop()
	w.onPut = r.ledger.expect
	if err := r.grow(ctx, c, w); err != nil {
		return err
	}
	if err := r.underWrites(ctx, c, w, "the backup caught up", func(ctx context.Context) error { return r.catchUp(ctx, c, w) }); err != nil {
		return err
	}
	// As after a day, the restore will start from a base that no member could hold uncompressed.
	if err := r.underWrites(ctx, c, w, "stored a new base", func(ctx context.Context) error { return r.storeBase(ctx, c) }); err != nil {
		return err
	}
	list := func(ctx context.Context) error { return r.ledger.list(ctx, c.cli) }
	if err := r.underWrites(ctx, c, w, "replaced a member and listed all pods", c.replace, list); err != nil {
		return err
	}
	last, err := c.cli.Put(ctx, pods.Prefix+"last", "")
	if err != nil {
		return err
	}
	if err := errors.Join(r.ledger.await(ctx, last.Header.Revision), r.ledger.verify()); err != nil {
		return err
	}
	logf("the watch got all %d writes, none was rejected for lack of space, and %d attempts failed", w.writes.Load(), w.retries.Load())
	if err := retry(ctx, func() error { return c.checkBackup(ctx) }); err != nil {
		return err
	}
	if out, err := c.kvctl(ctx, "backup", "stop"); err != nil || !bytes.Contains(out, []byte("It has everything")) {
		return errors.Join(err, fmt.Errorf("the backup may be incomplete: %s", out))
	}
	began := time.Now()
	if r.hash, err = c.hash(ctx, last.Header.Revision); err == nil {
		logf("computed the hash %d in %v", r.hash.Hash, since(began))
	}
	return err
}

// grow writes the pods, and adds a member whenever the status advises it.
func (r *capacityRun) grow(ctx context.Context, c *diskCluster, w *podWriter) error {
	began := time.Now()
	steps, ctx := errgroup.WithContext(ctx)
	steps.Go(func() error {
		perSecond, err := w.stage(ctx, r.rate, r.size)
		latency := w.latency.Take()
		logf("wrote %.1f GB in %v: %.0f puts per second, p99 %v, slowest %v",
			gigabytes(w.bytes.Load()), since(began), perSecond, latency.Quantile(0.99), latency.Quantile(1))
		return err
	})
	steps.Go(func() error {
		var reported int64
		for range timeutil.Every(ctx, 2*time.Second) {
			written := w.bytes.Load()
			if stage := written * podStages / r.size; stage > reported {
				reported = stage
				logf("%.2f GB written: %s", gigabytes(written), c.diskUse())
			}
			if enough, err := r.followAdvice(ctx, c, written); err != nil || enough && written >= r.size {
				return err
			}
		}
		return ctx.Err()
	})
	return steps.Wait()
}

// catchUp waits for the backup. A slow machine writes much more data during that time, so the
// cluster still gets the members that the status advises.
func (r *capacityRun) catchUp(ctx context.Context, c *diskCluster, w *podWriter) error {
	var addErr error
	err := retry(ctx, func() error {
		if _, addErr = r.followAdvice(ctx, c, w.bytes.Load()); addErr != nil {
			return nil // ends the wait
		}
		return c.checkBackup(ctx)
	})
	return errors.Join(addErr, err)
}

// followAdvice adds a member if the status advises it. It reports whether the cluster is known to
// have had enough members already, or the most that the run allows.
func (r *capacityRun) followAdvice(ctx context.Context, c *diskCluster, written int64) (enough bool, err error) {
	advised, err := c.advisesMember(ctx)
	if err != nil {
		logf("no status: %v", err)
		return false, nil
	}
	if !advised || len(c.members) >= r.maxMembers {
		return true, nil
	}
	logf("%.2f GB written: status advises a new member", gigabytes(written))
	return false, c.add(ctx)
}

// underWrites runs steps concurrently while clients write.
func (r *capacityRun) underWrites(ctx context.Context, c *diskCluster, w *podWriter, what string, steps ...func(context.Context) error) error {
	began := time.Now()
	all, ctx := errgroup.WithContext(ctx)
	var finished atomic.Int64
	all.Go(func() error {
		return w.run(ctx, steadyPodRate, func() bool { return finished.Load() == int64(len(steps)) })
	})
	for _, step := range steps {
		all.Go(func() error {
			defer finished.Add(1)
			return step(ctx)
		})
	}
	if err := all.Wait(); err != nil {
		return err
	}
	latency := w.latency.Take()
	logf("%s in %v: put p99 %v, slowest %v, %s", what, since(began), latency.Quantile(0.99), latency.Quantile(1), c.diskUse())
	return nil
}

func (r *capacityRun) storeBase(ctx context.Context, c *diskCluster) error {
	before, err := diskUsage(ctx, r.backupDir)
	if err != nil {
		return err
	}
	if _, err := c.kvctl(ctx, "backup", "snapshot"); err != nil {
		return err
	}
	after, err := diskUsage(ctx, r.backupDir)
	logf("the backup grew from %.2f GB to %.2f GB", gigabytes(before), gigabytes(after))
	return err
}

func (r *capacityRun) restore(ctx context.Context, c *diskCluster) error {
	began := time.Now()
	if _, err := c.kvctl(ctx, "backup", "restore", "file://"+r.backupDir, "--into-cluster", "--bump-revision=0"); err != nil {
		return err
	}
	logf("restored the backup in %v: %s", since(began), c.diskUse())
	hash, err := c.hash(ctx, r.hash.Revision)
	if err != nil {
		return err
	}
	return check(hash == r.hash, "the restored cluster has the hash %d at revision %d, and the original had %d", hash.Hash, hash.Revision, r.hash.Hash)
}
