package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	scaleKeys = 7200
	// The numbers of clients are per member. Large puts have fewer, because their queue would
	// otherwise take the disks longer than the servers' request timeout.
	scaleClients, scaleValueBytes = 64, 256
	diskClients, diskValueBytes   = 4, 32 << 10
	// drainTimeout limits the wait for the last responses and events after the load has ended.
	drainTimeout = time.Minute
	failurePause = 100 * time.Millisecond
)

// scaleLoad is one run of a workload. Each client has one request in flight.
type scaleLoad struct {
	workload string
	kv       clientv3.KV
	clients  int
	values   [][]byte
	// revisions holds each key's modification revision. Only one client updates each key.
	revisions []int64
	// Successful requests count only while timing is set. Failed requests always count.
	timing, stopped atomic.Bool
	eventDelays     histogram

	mu struct {
		sync.Mutex
		result
		// failures counts the failed requests by their error.
		failures map[string]int64
		updates  []timedRevision // acknowledged, with the time of the request
	}
}

func stockClient(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
}

// underLoad runs the cluster's workload until during returns, and waits for all responses and
// events. It fails if a watch loses an event or a member exits.
func (c *scaleCluster) underLoad(parent context.Context, during func(*scaleLoad) error) (*scaleLoad, error) {
	client, err := stockClient(c.cluster.Endpoints()...)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	clients, size := c.o.method.Clients, scaleValueBytes
	if c.workload == diskWorkload {
		clients, size = diskClients, diskValueBytes
	}
	l := &scaleLoad{workload: c.workload, kv: client, clients: clients * c.members(), values: objects(size)}
	l.mu.failures = map[string]int64{}
	var watches []*prefixWatch
	if c.workload == "update" {
		revision, err := l.readRevisions(ctx)
		if err != nil {
			return nil, err
		}
		for i := range prefixWatches {
			m := c.cluster.Members[(i+1)*c.members()/prefixWatches-1]
			watcher, err := stockClient(m.ClientURL)
			if err != nil {
				return nil, err
			}
			defer watcher.Close()
			w := &prefixWatch{member: m.Name}
			go w.receive(ctx, watcher, revision+1)
			watches = append(watches, w)
		}
	}
	c.runs++
	var wg sync.WaitGroup
	for id := range l.clients {
		wg.Go(func() { l.runClient(ctx, id, c.runs) })
	}
	err = during(l)
	l.stopped.Store(true)
	defer time.AfterFunc(drainTimeout, cancel).Stop()
	wg.Wait()
	for _, w := range watches {
		err = errors.Join(err, w.verify(ctx, l.mu.updates, &l.eventDelays))
	}
	return l, cmp.Or(parent.Err(), c.checkRunning(), err)
}

// readRevisions fills l.revisions, and returns the store's revision.
func (l *scaleLoad) readRevisions(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	stored, err := l.kv.Get(ctx, keyPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return 0, fmt.Errorf("listing the keys: %w", err)
	}
	if len(stored.Kvs) != scaleKeys {
		return 0, fmt.Errorf("the store has %d keys instead of %d", len(stored.Kvs), scaleKeys)
	}
	for _, kv := range stored.Kvs {
		l.revisions = append(l.revisions, kv.ModRevision)
	}
	return stored.Header.Revision, nil
}

// ownKey picks a random key that no other client picks. The clients together cover all keys.
func ownKey(rng *rand.Rand, id, clients int) int {
	return id + clients*rng.IntN((scaleKeys-id+clients-1)/clients)
}

func (l *scaleLoad) runClient(ctx context.Context, id int, seed uint64) {
	rng := rand.New(rand.NewPCG(uint64(id), seed))
	for !l.stopped.Load() && ctx.Err() == nil {
		began := time.Now()
		err := l.request(ctx, rng, ownKey(rng, id, l.clients))
		l.mu.Lock()
		if err != nil {
			l.mu.errors++
			l.mu.failures[err.Error()]++
			l.mu.err = cmp.Or(l.mu.err, err)
		} else if l.timing.Load() {
			l.mu.ops++
			l.mu.hist.add(time.Since(began))
		}
		l.mu.Unlock()
		if err != nil {
			select {
			case <-time.After(failurePause):
			case <-ctx.Done():
			}
		}
	}
}

// request sends one request for key n.
func (l *scaleLoad) request(ctx context.Context, rng *rand.Rand, n int) (err error) {
	put := func(n int) clientv3.Op {
		return clientv3.OpPut(string(benchKey(n)), string(l.values[rng.IntN(len(l.values))]))
	}
	switch l.workload {
	case "get":
		var r *clientv3.GetResponse
		if r, err = l.kv.Get(ctx, string(benchKey(n))); err == nil && len(r.Kvs) != 1 {
			err = fmt.Errorf("key %s is missing", benchKey(n))
		}
	case "update":
		err = l.update(ctx, n, put(n))
	case "txn":
		_, err = l.kv.Txn(ctx).Then(put(n), put((n+1+rng.IntN(scaleKeys-1))%scaleKeys)).Commit()
	default:
		_, err = l.kv.Do(ctx, put(n))
	}
	return err
}

// update writes key n as Kubernetes does. The compare can fail only after a failed request.
func (l *scaleLoad) update(ctx context.Context, n int, put clientv3.Op) error {
	key, sent := string(benchKey(n)), time.Now()
	r, err := l.kv.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), "=", l.revisions[n])).Then(put).Else(clientv3.OpGet(key)).Commit()
	if err != nil {
		return err
	}
	if !r.Succeeded {
		for _, kv := range r.Responses[0].GetResponseRange().GetKvs() {
			l.revisions[n] = kv.ModRevision
		}
		return fmt.Errorf("key %s has changed without an acknowledged update", key)
	}
	l.revisions[n] = r.Header.Revision
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.updates = append(l.mu.updates, timedRevision{r.Header.Revision, sent})
	return nil
}
