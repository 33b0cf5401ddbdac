package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
)

const (
	// probeInterval is how often each probe client puts, reads and deletes a key.
	probeInterval = 50 * time.Millisecond
	// maxProbeLatency is the longest that a probe's request may take.
	maxProbeLatency = 5 * time.Second
	// watchTimeout limits how long the watch may lag after the last probe.
	watchTimeout = time.Minute
	// maxProbeErrors limits the errors that are kept.
	maxProbeErrors = 10
)

// probes are clients that put, read and delete small keys among the large objects, one through each
// member. A watch over all keys checks that every delete arrives, in order. The watch filters out
// puts, so that it does not download the large objects.
type probes struct {
	deleted, watched atomic.Int64
	stopping         chan struct{}
	writers, watcher sync.WaitGroup
	cancel           context.CancelFunc
	clients          []*clientv3.Client

	mu sync.Mutex
	// latency holds the latencies of all probe requests. It may be read without mu once stop has
	// returned.
	latency histogram
	slowest time.Duration
	errs    []error
}

func startProbes(ctx context.Context, c *cluster.Cluster) (*probes, error) {
	p := &probes{stopping: make(chan struct{})}
	ctx, p.cancel = context.WithCancel(ctx)
	for _, m := range c.Members {
		cli, err := c.Client(m)
		if err != nil {
			p.close()
			return nil, err
		}
		p.clients = append(p.clients, cli)
	}
	events := p.clients[0].Watch(ctx, largePrefix, clientv3.WithPrefix(), clientv3.WithFilterPut(), clientv3.WithCreatedNotify())
	if first := <-events; !first.Created {
		p.close()
		return nil, errors.Join(errors.New("the watch was not created"), first.Err())
	}
	p.watcher.Go(func() { p.watch(ctx, events) })
	for i, cli := range p.clients {
		p.writers.Go(func() { p.write(ctx, cli, i) })
	}
	return p, nil
}

func (p *probes) write(ctx context.Context, cli *clientv3.Client, id int) {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for n := 0; ; n++ {
		select {
		case <-p.stopping:
			return
		case <-tick.C:
		}
		neighbor, _ := appendObjectKey(nil, n)
		key, value := fmt.Sprintf("%s/probe-%d", neighbor, id), strconv.Itoa(n)
		if _, ok := p.do(ctx, cli, clientv3.OpPut(key, value)); ok {
			if resp, ok := p.do(ctx, cli, clientv3.OpGet(key)); ok && (len(resp.Get().Kvs) != 1 || string(resp.Get().Kvs[0].Value) != value) {
				p.fail(fmt.Errorf("get of %s after a put of %s returned %v", key, value, resp.Get().Kvs))
			}
		}
		// Retry the delete until it succeeds, because a leftover key would break the later checks
		// that count the keys.
		for ctx.Err() == nil {
			if resp, ok := p.do(ctx, cli, clientv3.OpDelete(key)); ok {
				p.deleted.Add(resp.Del().Deleted)
				break
			}
			select {
			case <-p.stopping:
				return
			case <-tick.C:
			}
		}
	}
}

// do sends one request, and records its latency or its error.
func (p *probes) do(ctx context.Context, cli *clientv3.Client, op clientv3.Op) (resp clientv3.OpResponse, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	began := time.Now()
	resp, err := cli.Do(ctx, op)
	took := time.Since(began)
	if err != nil {
		p.fail(err)
	} else if took > maxProbeLatency {
		p.fail(fmt.Errorf("a request took %v, and the limit is %v", took, maxProbeLatency))
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.latency.add(took)
	p.slowest = max(p.slowest, took)
	return resp, err == nil
}

func (p *probes) watch(ctx context.Context, events clientv3.WatchChan) {
	var last int64
	for resp := range events {
		if err := resp.Err(); err != nil && ctx.Err() == nil {
			p.fail(fmt.Errorf("watch: %w", err))
		}
		for _, e := range resp.Events {
			if e.Kv.ModRevision <= last {
				p.fail(fmt.Errorf("watch: revision %d after %d", e.Kv.ModRevision, last))
			}
			last = e.Kv.ModRevision
			p.watched.Add(1)
		}
	}
}

func (p *probes) fail(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.errs) < maxProbeErrors {
		p.errs = append(p.errs, fmt.Errorf("probe at %s: %w", time.Now().UTC().Format(time.TimeOnly), err))
	}
}

// takeSlowest returns the highest latency since its last call.
func (p *probes) takeSlowest() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := p.slowest
	p.slowest = 0
	return d
}

// stop ends the probes, waits for the watch to catch up, and returns everything that went wrong.
func (p *probes) stop(ctx context.Context) error {
	close(p.stopping)
	p.writers.Wait()
	ctx, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	missed := poll(ctx, probeInterval, func() error {
		if watched, deleted := p.watched.Load(), p.deleted.Load(); watched != deleted {
			return fmt.Errorf("the watch delivered %d events for %d deletes", watched, deleted)
		}
		return nil
	})
	p.close()
	return errors.Join(append(p.errs, missed)...)
}

func (p *probes) close() {
	p.cancel()
	p.watcher.Wait()
	for _, cli := range p.clients {
		cli.Close()
	}
}
