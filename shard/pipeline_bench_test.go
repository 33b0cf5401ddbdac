package shard

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// BenchmarkPutShards measures puts spread over many shards, bypassing the API and the router. It
// runs three members with real logs, disks and sockets in one process, and the first member owns
// every shard. It reports the total CPU time and the Raft entries per put.
func BenchmarkPutShards(b *testing.B) {
	for _, shards := range []int{1, 8, 64} {
		for _, clients := range []int{1, 100, 1000} {
			b.Run(fmt.Sprintf("shards=%d/clients=%d", shards, clients), func(b *testing.B) { benchmarkPutShards(b, shards, clients) })
		}
	}
}

func benchmarkPutShards(b *testing.B, shards, clients int) {
	h := makeHosts(b, 3)
	h.production = true
	for _, m := range h.members {
		// Goroutines inherit the label, so a CPU profile can be read for one member.
		pprof.Do(context.Background(), pprof.Labels("member", fmt.Sprint(m.id)), func(context.Context) { h.boot(m) })
	}
	workers := make([]*Workers, len(h.members))
	for i := range workers {
		workers[i] = NewWorkers(0)
	}
	var owners []*Replica
	for i := range shards {
		d := h.descriptor()
		d.Shard = uint64(100 + i)
		for j, m := range h.members {
			h.startLed(m, d, workers[j])
		}
	}
	for i := range shards {
		m, r := h.owner(uint64(100 + i))
		require.Equal(b, h.members[0], m)
		owners = append(owners, r)
	}
	value := make([]byte, 256)
	var taken atomic.Int64
	entries := h.members[0].raft.Stats()
	latencies := make([][]time.Duration, clients)
	var wg sync.WaitGroup
	before := pressure.CPUTime()
	b.ResetTimer()
	for c := range clients {
		wg.Go(func() {
			answered := make(chan error, 1)
			for taken.Add(1) <= int64(b.N) {
				began := time.Now()
				owners[rand.IntN(shards)].Do(&Request{Ctx: context.Background(), Put: putReq(fmt.Sprintf("key-%08d", rand.IntN(50000)), string(value)).Put,
					Done: func(_ *Reply, err error) { answered <- err }})
				if err := <-answered; err != nil {
					b.Error(err)
					return
				}
				latencies[c] = append(latencies[c], time.Since(began))
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	b.ReportMetric(float64(pressure.CPUTime()-before)/1e3/float64(b.N), "cpu-us/op")
	after := h.members[0].raft.Stats()
	b.ReportMetric(float64(after.Proposed-entries.Proposed)/float64(b.N), "entries/op")
	b.ReportMetric(float64(after.Log.Writes.Count-entries.Log.Writes.Count)/float64(b.N), "syncs/op")
	if syncs := after.Log.Fsyncs.Count - entries.Log.Fsyncs.Count; syncs > 0 {
		b.ReportMetric(float64((after.Log.Fsyncs.Sum-entries.Log.Fsyncs.Sum).Microseconds())/float64(syncs), "us/sync")
	}
	all := slices.Sorted(slices.Values(slices.Concat(latencies...)))
	b.ReportMetric(float64(all[len(all)/2].Microseconds()), "p50-us")
	b.ReportMetric(float64(all[len(all)*99/100].Microseconds()), "p99-us")
}

// startLed starts a replica of a new shard, with the first member as the intended leader.
func (h *hosts) startLed(m *host, d *kvdpb.Descriptor, w *Workers) {
	r, err := New(Config{
		Member: m.id, Incarnation: m.incarnation, Shard: d.Shard, Replica: m.id, Descriptor: d, Engine: m.engine,
		Dir: filepath.Join(h.dir, fmt.Sprint(m.id), "shards", fmt.Sprint(d.Shard)), Raft: Bind(m.raft, d.Shard), Sequencer: h.seq, Workers: w,
		Txns:   &unreachableShards{},
		Logger: zaptest.NewLogger(h.t, zaptest.Level(zap.ErrorLevel)),
	})
	require.NoError(h.t, err)
	m.replicas.Store(d.Shard, r)
	rc := multiraft.ReplicaConfig{Shard: d.Shard, Replica: m.id, QuickFirstElection: m.id == 1, Initial: make(map[uint64]uint64)}
	for _, i := range d.Initial {
		rc.Initial[i.Replica] = i.Member
	}
	require.NoError(h.t, m.raft.StartReplica(rc, func() multiraft.StateMachine { return r }))
}
