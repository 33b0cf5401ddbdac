package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/tests/cluster"
)

const (
	// largeClientCount is the number of concurrent puts, and largeConns the number of connections.
	largeClientCount = 100
	largeConns       = 12
	// The store is filled in at least minStages stages, each of which writes at most maxStageBytes.
	maxStageBytes = 1_000_000_000
	minStages     = 5
	// putTimeout limits a put with all its retries.
	putTimeout = 2 * time.Minute
	// splitTimeout is how long kvd may take after the last put to finish splitting its oversized
	// shards.
	splitTimeout = 10 * time.Minute
)

// putStats holds the measurements of a series of puts, including the bytes written and the CPU time
// used.
type putStats struct {
	result
	bytes, diskWrites int64
	cpu               time.Duration
}

func (s *putStats) add(o *putStats) {
	s.ops, s.errors, s.elapsed = s.ops+o.ops, s.errors+o.errors, s.elapsed+o.elapsed
	s.bytes, s.diskWrites, s.cpu = s.bytes+o.bytes, s.diskWrites+o.diskWrites, s.cpu+o.cpu
	s.hist.merge(&o.hist)
	if s.err == nil {
		s.err = o.err
	}
}

func sumStats(stages []*putStats) *putStats {
	sum := &putStats{}
	for _, s := range stages {
		sum.add(s)
	}
	return sum
}

func (s *putStats) perSecond() float64 { return float64(s.ops) / s.elapsed.Seconds() }

func (s *putStats) cpuPerPut() float64 { return float64(s.cpu.Microseconds()) / float64(s.ops) }

// amplification is the number of bytes that a member wrote to disk per byte of values.
func (s *putStats) amplification(members int) float64 {
	return float64(s.diskWrites) / float64(s.bytes) / float64(members)
}

// grow fills the store while probe clients check that it keeps serving. kvd starts with one shard
// and splits automatically. A failed request fails the benchmark for kvd, but is only printed for
// etcd.
func (l *largeRun) grow(ctx context.Context) error {
	if l.s.kind == kindKvd && l.o.large.splitBytes > 0 {
		if _, err := l.s.kvctl(ctx, l.o, "cluster", "settings", "set", "split-bytes", fmt.Sprint(l.o.large.splitBytes)); err != nil {
			return err
		}
	}
	probes, err := startProbes(ctx, l.s.cluster)
	if err != nil {
		return err
	}
	stages, err := l.growInStages(ctx, probes)
	if err == nil && l.s.kind == kindKvd {
		err = l.waitForSplits(ctx)
	}
	failed := probes.stop(ctx)
	if err != nil || len(stages) == 0 {
		return errors.Join(err, failed)
	}
	first, last, all := stages[0], sumStats(stages[len(stages)-max(1, len(stages)/10):]), sumStats(stages)
	l.record("values written, GB", gigabytes(l.written))
	for _, part := range []struct {
		name string
		*putStats
	}{{"first stage", first}, {"last stages", last}, {"whole run", all}} {
		l.record("puts per second, "+part.name, part.perSecond())
		l.record("put p99, "+part.name+", ms", milliseconds(part.hist.quantile(0.99)))
		l.record("CPU per put, "+part.name+", µs", part.cpuPerPut())
	}
	l.record("throughput, last stages / first stage", last.perSecond()/first.perSecond())
	l.record("bytes written to disk per byte of values", all.amplification(len(l.s.cluster.Members)))
	l.record("probe p99, ms", milliseconds(probes.latency.quantile(0.99)))
	l.record("slowest probe, ms", milliseconds(probes.latency.quantile(1)))
	if all.errors > 0 {
		failed = errors.Join(failed, fmt.Errorf("%d puts failed and were retried, the first with: %w", all.errors, all.err))
	}
	if l.s.kind == kindEtcd {
		l.reportFailure("grow", failed)
		failed = nil
	}
	return errors.Join(failed, l.recordDisk(ctx, "disk space"))
}

// growInStages fills the store in stages, and prints the measurements of each stage. It stops early
// if the disk is nearly full.
func (l *largeRun) growInStages(ctx context.Context, probes *probes) (stages []*putStats, err error) {
	conns, closeConns, err := dial(l.s.tls)(l.s.cluster.Endpoints(), largeConns)
	if err != nil {
		return nil, err
	}
	defer closeConns()
	templates, members := objects(maxObjectBytes), len(l.s.cluster.Members)
	count := max(minStages, (l.o.large.bytes+maxStageBytes-1)/maxStageBytes)
	for i := range count {
		if err := l.needDisk(l.o.large.bytes / count * int64(members) * 3 / 2); errors.Is(err, errSkipped) {
			l.printf("growth beyond %.1f GB: %v", gigabytes(l.written), err)
			break
		}
		before, after := meter{sys: l.s}, meter{sys: l.s}
		writesBefore := diskWrites(l.s)
		if err := before.read(); err != nil {
			return stages, err
		}
		st, err := l.putObjects(ctx, conns, templates, int(l.o.large.bytes*(i+1)/count/meanObjectBytes))
		if err = errors.Join(err, after.read()); err != nil {
			return stages, err
		}
		st.cpu, st.diskWrites = after.server-before.server, diskWrites(l.s)-writesBefore
		stages = append(stages, st)
		disk, err := l.memberDisk()
		if err != nil {
			return stages, err
		}
		memory := readMemory(l.s.cluster.Members)
		l.printf("%5.2f GB: %5.0f puts/s, p50 %5.1f ms, p99 %4.0f ms, %4.0f µs CPU per put, disk writes %.1f×, disk %.2f GB, "+
			"memory %d MB (%d without mapped files), slowest probe %.0f ms, other programs %.0f%%",
			gigabytes(l.written), st.perSecond(), milliseconds(st.hist.quantile(0.5)), milliseconds(st.hist.quantile(0.99)), st.cpuPerPut(),
			st.amplification(members), gigabytes(disk), memory.resident/1e6, memory.anonymous/1e6, milliseconds(probes.takeSlowest()),
			100*foreignShare(&before, &after))
	}
	return stages, nil
}

// putObjects writes objects from concurrent clients. It stops when the total number of puts,
// including those of earlier calls, reaches the given count.
func (l *largeRun) putObjects(ctx context.Context, conns []*grpc.ClientConn, templates [][]byte, puts int) (*putStats, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var next atomic.Int64
	next.Store(int64(l.puts))
	parts := make([]*putStats, largeClientCount)
	began := time.Now()
	var wg sync.WaitGroup
	for i := range parts {
		part, kv := &putStats{}, etcdserverpb.NewKVClient(conns[i%len(conns)])
		parts[i] = part
		wg.Go(func() {
			var req etcdserverpb.PutRequest
			for put := int(next.Add(1)) - 1; put < puts && ctx.Err() == nil; put = int(next.Add(1)) - 1 {
				n, size := objectOfPut(put), 0
				req.Key, size = appendObjectKey(req.Key[:0], n)
				req.Value = appendObjectValue(req.Value[:0], n, size, templates[put%len(templates)])
				if err := part.put(ctx, kv, &req); err != nil {
					cancel(err)
				}
			}
		})
	}
	wg.Wait()
	if err := context.Cause(ctx); err != nil {
		return nil, err
	}
	sum := sumStats(parts)
	sum.elapsed = time.Since(began)
	l.puts, l.written = puts, l.written+sum.bytes
	return sum, nil
}

// put retries a put until it succeeds, and counts the failures.
func (s *putStats) put(ctx context.Context, kv etcdserverpb.KVClient, req *etcdserverpb.PutRequest) error {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	began := time.Now()
	err := poll(ctx, 100*time.Millisecond, func() error {
		_, err := kv.Put(ctx, req)
		if err != nil {
			s.add(&putStats{result: result{errors: 1, err: err}})
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("put: %w", err)
	}
	s.ops++
	s.bytes += int64(len(req.Value))
	s.hist.add(time.Since(began))
	return nil
}

// waitForSplits waits until kvd has split every oversized shard. A shard counts as oversized only
// above 2.5 times the split threshold, for two reasons. The threshold applies only to current
// values, which are half of the data in this benchmark. Also, kvd only estimates their size.
func (l *largeRun) waitForSplits(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, splitTimeout)
	defer cancel()
	return poll(ctx, time.Second, func() error {
		shards, err := l.s.cluster.Shards(ctx, l.o.kvctl, "--command-timeout=30s")
		if err != nil {
			return err
		}
		limit := cmp.Or(l.o.large.splitBytes, int64(min(len(shards), 8))*512<<20) // docs/internals/scheduler.md
		if i := slices.IndexFunc(shards, func(s cluster.Shard) bool { return s.SizeBytes > limit*5/2 }); i >= 0 {
			return fmt.Errorf("shard %d has %d bytes and was not split", shards[i].ID, shards[i].SizeBytes)
		}
		l.record("shards", float64(len(shards)))
		return nil
	})
}
