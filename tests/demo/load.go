package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/internal/load"
)

// putTimeout is how long the demo waits for a put. The outcome of a put that times out is unknown.
const putTimeout = 10 * time.Second

// writers are the demo's writing clients. They put every entry (stanza) of the package index once,
// in random order, and then update random entries until they are stopped.
type writers struct {
	*load.Generator
	model   *model
	clients []*clientv3.Client
	// loaded counts the entries of the package index whose first put has finished.
	loaded atomic.Int64
}

func startLoad(ctx context.Context, m *model, clients []*clientv3.Client, workers int, seed uint64) *writers {
	l := &writers{Generator: load.New(ctx), model: m, clients: clients}
	order := rand.New(rand.NewPCG(seed, 1)).Perm(len(m.stanzas))
	var next atomic.Int64
	for i := range workers {
		rng := rand.New(rand.NewPCG(seed, uint64(i)+2))
		l.Loop(1, 0, func(_, _ int) error {
			if n := next.Add(1) - 1; n < int64(len(order)) {
				l.initial(order[n], i)
			} else {
				l.put(rng.IntN(len(m.stanzas)), i)
			}
			return nil
		})
	}
	return l
}

// initial writes an entry of the package index for the first time. It retries if the put's outcome
// is unknown, so that every package exists in the end.
func (l *writers) initial(st, worker int) {
	for range 100 {
		if _, err := l.put(st, worker); err == nil {
			break
		}
	}
	l.loaded.Add(1)
}

// put sends one put and records its outcome. Stopping the demo does not cancel it.
func (l *writers) put(st, worker int) (int64, error) {
	n, key, value := l.model.begin(st)
	ctx, cancel := context.WithTimeout(context.Background(), putTimeout)
	defer cancel()
	resp, err := l.clients[worker%len(l.clients)].Put(ctx, key, value)
	var rev int64
	if err == nil {
		rev = resp.Header.Revision
	}
	l.model.end(n, rev, err)
	return rev, err
}

// waitCount waits until n entries of the package index have been written for the first time.
func (l *writers) waitCount(ctx context.Context, n int64) error {
	for l.loaded.Load() < n {
		if !timeutil.Sleep(ctx, 5*time.Millisecond) {
			return fmt.Errorf("loading: %w", ctx.Err())
		}
	}
	return nil
}
