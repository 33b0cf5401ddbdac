package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/tests/cluster"
)

const (
	churnParts  = 5
	churnBatch  = 50
	leasePrefix = "leases/kube-node-lease"
)

// churnRun writes the objects of Kubernetes nodes to one store, without Raft or a network. The
// proportions are those of the steady cell in tests/bench.
type churnRun struct {
	dir                             string
	writes, nodes, keep, rate, gets int

	engine *mvcc.Engine
	store  *mvcc.Store
	// text is the source of the values, and last holds each key's newest version.
	text []byte
	last map[string]*mvcc.Effect
	rev  int64
}

func churn(*cluster.Options) func(context.Context) error {
	r := &churnRun{last: map[string]*mvcc.Effect{}, rev: 1}
	flag.StringVar(&r.dir, "dir", "", "`directory` in which to create the store (default: a temporary one)")
	flag.IntVar(&r.writes, "writes", 800_000, "number of writes")
	flag.IntVar(&r.nodes, "nodes", 4800, "number of simulated nodes")
	flag.IntVar(&r.keep, "keep", 0, "writes of history to keep; 0 keeps all")
	flag.IntVar(&r.rate, "rate", 8000, "writes per second; a much higher rate lets compactions fall behind, which makes them cheaper")
	flag.IntVar(&r.gets, "gets", 0, fmt.Sprintf("gets of random leases after every %d writes", churnBatch))
	return r.run
}

func (r *churnRun) run(ctx context.Context) (err error) {
	if r.writes < churnParts*churnBatch || r.nodes < 1 || r.keep < 0 || r.rate < 1 {
		return fmt.Errorf("-writes must be at least %d, -nodes and -rate positive, and -keep not negative", churnParts*churnBatch)
	}
	if r.dir, err = os.MkdirTemp(r.dir, "churn-"); err != nil {
		return err
	}
	defer os.RemoveAll(r.dir)
	r.text = halfCompressible(16 << 20)
	if err := r.withStore(ctx, r.writeAll); err != nil {
		return err
	}
	header("First read after a restart", "CPU, ms", "Block cache, MiB")
	return errors.Join(r.timeRead(ctx, "List the leases", r.list(false)), r.timeRead(ctx, "List their keys", r.list(true)),
		r.timeRead(ctx, "Get each lease", r.getLeases))
}

// withStore opens the store with an empty block cache, and calls work.
func (r *churnRun) withStore(ctx context.Context, work func(context.Context) error) (err error) {
	if r.engine, err = mvcc.NewEngine(mvcc.EngineOptions{}); err != nil {
		return err
	}
	if r.store, err = r.engine.Open(r.dir + "/store"); err == nil {
		err = work(ctx)
	}
	return errors.Join(err, r.engine.Close())
}

func (r *churnRun) writeAll(ctx context.Context) error {
	header("Writes", "CPU per write, µs", "Written, MB", "Compacted, MB", "Rows collected", "Disk, MB", "Block cache, MiB", "Heap, MiB")
	start, compacted := time.Now(), r.rev
	for part := 1; part <= churnParts; part++ {
		began, first := ownCPU(), r.rev
		for r.rev < int64(r.writes*part/churnParts) {
			batch := r.store.NewBatch()
			// Compact as Kubernetes does, to the revision of the previous compaction.
			if r.keep > 0 && r.rev-compacted >= int64(r.keep) {
				batch.SetCompactRevision(compacted)
				compacted = r.rev
			}
			r.fill(batch)
			if err := errors.Join(batch.Commit(), r.getSome()); err != nil {
				return err
			}
			if !timeutil.Sleep(ctx, time.Until(start.Add(time.Duration(r.rev)*time.Second/time.Duration(r.rate)))) {
				return ctx.Err()
			}
		}
		each, stats := (ownCPU()-began).Seconds()*1e6/float64(r.rev-first), r.engine.Stats()
		var memory runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&memory)
		row(r.rev, fmt.Sprintf("%.1f", each), stats.PutBytes/1e6, stats.CompactedBytes/1e6, stats.CollectedRows,
			r.store.Sizes().DiskBytes/1e6, stats.CacheBytes>>20, memory.HeapAlloc>>20)
	}
	return nil
}

func (r *churnRun) fill(batch *mvcc.Batch) {
	for range churnBatch {
		switch node := rand.IntN(r.nodes); rand.IntN(32) {
		case 0:
			r.put(batch, objectKey("minions", node), 10_000+rand.IntN(5_000))
		case 1:
			pod := objectKey("pods/default", 2*node+rand.IntN(2))
			for range 4 {
				r.put(batch, pod, 2_000+rand.IntN(4_000))
			}
		default:
			r.put(batch, objectKey(leasePrefix, node), 900)
		}
	}
}

// getSome reads leases, as the compare-and-swap transactions do that fail.
func (r *churnRun) getSome() error {
	sn := r.store.NewSnapshot()
	defer sn.Close()
	for range r.gets {
		if _, err := sn.Get(objectKey(leasePrefix, rand.IntN(r.nodes)), 0); err != nil {
			return err
		}
	}
	return nil
}

func objectKey(kind string, n int) []byte {
	return keyspace.User(fmt.Appendf(nil, "/registry/%s/node-%08x", kind, uint32(n)*2_654_435_761))
}

func (r *churnRun) put(batch *mvcc.Batch, key []byte, size int) {
	r.rev++
	e := r.last[string(key)]
	if e == nil {
		e = &mvcc.Effect{Key: key, Create: r.rev}
		r.last[string(key)] = e
	}
	e.Version++
	e.Value = r.text[rand.IntN(len(r.text)-size):][:size]
	batch.Put(r.rev, 0, e)
}

func (r *churnRun) timeRead(ctx context.Context, name string, read func(context.Context, *mvcc.Snapshot) error) error {
	return r.withStore(ctx, func(ctx context.Context) error {
		sn := r.store.NewSnapshot()
		defer sn.Close()
		// Use this thread's clock, because a store that has just opened works in the background.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		began := cpuClock(unix.CLOCK_THREAD_CPUTIME_ID)
		err := read(ctx, sn)
		row(name, fmt.Sprintf("%.1f", (cpuClock(unix.CLOCK_THREAD_CPUTIME_ID)-began).Seconds()*1e3), r.engine.Stats().CacheBytes>>20)
		return err
	})
}

func (r *churnRun) list(keysOnly bool) func(context.Context, *mvcc.Snapshot) error {
	return func(ctx context.Context, sn *mvcc.Snapshot) error {
		span := keyspace.UserSpan([]byte("/registry/leases/"), []byte("/registry/leases0"))
		return sn.Range(ctx, span, mvcc.RangeOptions{KeysOnly: keysOnly}, func(*mvccpb.KeyValue) bool { return true })
	}
}

func (r *churnRun) getLeases(_ context.Context, sn *mvcc.Snapshot) error {
	for node := range r.nodes {
		if _, err := sn.Get(objectKey(leasePrefix, node), 0); err != nil {
			return err
		}
	}
	return nil
}

// halfCompressible returns text in which words alternate with random characters.
func halfCompressible(size int) (text []byte) {
	const digits = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"
	words := []string{`"address":`, `"container",`, `"deadline":`, `"endpoint",`, `"health":`, `"image",`, `"memory":`, `"running",`}
	for len(text) < size {
		for end := len(text) + 128; len(text) < end; {
			text = append(text, words[rand.IntN(len(words))]...)
		}
		for range 128 {
			text = append(text, digits[rand.IntN(len(digits))])
		}
	}
	return text
}

func ownCPU() time.Duration { return cpuClock(unix.CLOCK_PROCESS_CPUTIME_ID) }

func cpuClock(clock int32) time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(clock, &now) // fails only for an unknown clock
	return time.Duration(now.Nano())
}
