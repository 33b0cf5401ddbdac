package shard

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/pressure"
)

// benchmarkClients runs b.N requests from concurrent clients, each with one request in flight, and
// reports the CPU time per request.
func benchmarkClients(b *testing.B, r *Replica, clients int, request func(i int) *Request) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	next := 0
	take := func() (int, bool) {
		mu.Lock()
		defer mu.Unlock()
		next++
		return next, next <= b.N
	}
	before := pressure.CPUTime()
	b.ReportAllocs()
	b.ResetTimer()
	for range clients {
		wg.Add(1)
		answered := make(chan error, 1)
		go func() {
			defer wg.Done()
			for i, ok := take(); ok; i, ok = take() {
				req := request(i)
				req.Ctx = context.Background()
				req.Done = func(_ *Reply, err error) { answered <- err }
				r.Do(req)
				if err := <-answered; err != nil {
					b.Error(err)
					return
				}
			}
		}()
	}
	wg.Wait()
	b.StopTimer()
	b.ReportMetric(float64(pressure.CPUTime()-before)/1e3/float64(b.N), "cpu-us/op")
}

func BenchmarkPut(b *testing.B) {
	value := make([]byte, 128)
	for _, clients := range []int{1, 100, 1000} {
		b.Run(fmt.Sprintf("fake-%d", clients), func(b *testing.B) {
			r := benchReplica(b)
			benchmarkClients(b, r, clients, func(i int) *Request {
				return &Request{Put: &pb.PutRequest{Key: fmt.Appendf(nil, "key-%010d", i%100000), Value: value}}
			})
		})
		b.Run(fmt.Sprintf("raft-%d", clients), func(b *testing.B) {
			_, r := newHosts(b, 1).owner(fakeShard)
			benchmarkClients(b, r, clients, func(i int) *Request {
				return &Request{Put: &pb.PutRequest{Key: fmt.Appendf(nil, "key-%010d", i%100000), Value: value}}
			})
		})
	}
}

func BenchmarkGet(b *testing.B) {
	r := benchReplica(b)
	value := make([]byte, 128)
	const keys = 10000
	done := make(chan error, keys)
	for i := range keys {
		r.Do(&Request{Ctx: context.Background(), Put: &pb.PutRequest{Key: fmt.Appendf(nil, "key-%010d", i), Value: value},
			Done: func(_ *Reply, err error) { done <- err }})
	}
	for range keys {
		if err := <-done; err != nil {
			b.Fatal(err)
		}
	}
	req := &Request{Ctx: context.Background(), Done: func(_ *Reply, err error) {
		if err != nil {
			b.Error(err)
		}
	}}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		req.Range = &pb.RangeRequest{Key: fmt.Appendf(nil, "key-%010d", i%keys)}
		r.Do(req)
	}
}

// benchReplica returns a serving replica with a fake Raft group and a fake sequencer.
func benchReplica(b *testing.B) *Replica {
	seq := newFakeSequencer()
	g := newFakeGroup(b)
	n := g.addNode(seq, nil)
	g.lead(n)
	until(b, "serving", n.replica.Serving)
	return n.replica
}

// BenchmarkPutOfManyKeys measures puts of existing keys that were flushed to disk long ago.
func BenchmarkPutOfManyKeys(b *testing.B) {
	const n = 50_000
	for _, known := range []int{n / 10, n} {
		b.Run(fmt.Sprintf("known=%d", known), func(b *testing.B) {
			seq := newFakeSequencer()
			g := newFakeGroup(b)
			node := g.addNode(seq, func(cfg *Config) { cfg.Limits.Heads = known * 5 / 4 })
			g.lead(node)
			until(b, "serving", node.replica.Serving)
			r := node.replica
			value := make([]byte, 256)
			put := func(i int) *Request {
				return &Request{Ctx: context.Background(), Put: &pb.PutRequest{Key: fmt.Appendf(nil, "key-%010d", i), Value: value}}
			}
			done := make(chan error, 1000)
			for i := range n {
				req := put(i)
				req.Done = func(_ *Reply, err error) { done <- err }
				r.Do(req)
				if i >= cap(done) {
					require.NoError(b, <-done)
				}
			}
			for range cap(done) {
				require.NoError(b, <-done)
			}
			benchmarkClients(b, r, 100, func(int) *Request { return put(rand.IntN(n)) })
		})
	}
}
