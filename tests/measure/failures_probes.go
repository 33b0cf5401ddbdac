package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/kvd-io/kvd/tests/cluster"
)

const (
	// Each probe starts a request every probeInterval, without waiting for the earlier ones. An
	// outage is the longest time between two successes, so it is never below probeInterval.
	probeInterval = 100 * time.Millisecond
	probeTimeout  = 3 * time.Second
	// A probe has recovered if it has succeeded within recoveredWithin of the end of a run.
	recoveredWithin = 2 * time.Second

	// Each healthy member has heldLeases leases of heldTTL seconds, which a stock client renews.
	heldLeases = 5
	heldTTL    = 5
	// Each healthy member grants a lease of expiringTTL seconds every expiryInterval.
	expiringTTL    = 2
	expiryInterval = 500 * time.Millisecond
)

// probePrefixes are the two prefixes that the probes use. In kvd, each is in a shard of its own.
var probePrefixes = []string{"a/", "z/"}

// requestKinds lists the kinds of requests in the order of the tables.
var requestKinds = []string{"put", "get", "list", "txn", "watch", "grant", "keep-alive", "expiry", "lock"}

// series records the successes of one kind of request at one member.
type series struct {
	kind, member string

	mu        sync.Mutex
	successes []time.Time
	err       error
	// expiries is used for the kind "expiry", whose outage is how late a lease's key is deleted.
	expiries []*deletion
}

// deletion is when a lease's key should be deleted, and when a client saw that happen.
type deletion struct{ due, seen time.Time }

func (s *series) record(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		s.err = err
		return
	}
	s.successes = append(s.successes, time.Now())
}

func (s *series) lastError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// outage returns the longest time without a success between began and ended, or never if the
// requests were still failing at the end.
func (s *series) outage(began, ended time.Time) (longest time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := began
	for _, at := range s.successes {
		if at.After(began) && !at.After(ended) {
			longest, last = max(longest, at.Sub(last)), at
		}
	}
	if ended.Sub(last) > recoveredWithin {
		return never
	}
	if s.kind != "expiry" {
		return max(longest, ended.Sub(last))
	}
	longest = 0
	for _, e := range s.expiries {
		if e.seen.IsZero() {
			longest = max(longest, ended.Sub(e.due))
		} else if e.seen.After(began) {
			longest = max(longest, e.seen.Sub(e.due))
		}
	}
	return longest
}

// probes are the clients of the healthy members.
type probes struct {
	ctx     context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	clients []*clientv3.Client
	all     []*series
	// lostLeases counts the held leases that have expired.
	lostLeases atomic.Int64
}

// startProbes starts every kind of request at each of the members. The caller must call stop, also
// after an error.
func startProbes(ctx context.Context, c *cluster.Cluster, members []*cluster.Member) (*probes, error) {
	p := &probes{}
	p.ctx, p.cancel = context.WithCancel(ctx)
	for _, m := range members {
		cli, err := c.Client(m)
		if err != nil {
			return p, err
		}
		p.clients = append(p.clients, cli)
		if err := p.startAt(cli, m.Name); err != nil {
			return p, fmt.Errorf("starting the clients of %s: %w", m.Name, err)
		}
	}
	return p, nil
}

func (p *probes) startAt(cli *clientv3.Client, member string) error {
	setup, cancel := context.WithTimeout(p.ctx, setupTimeout)
	defer cancel()
	long, err := cli.Grant(setup, 3600)
	if err != nil {
		return err
	}
	session, err := concurrency.NewSession(cli, concurrency.WithLease(long.ID), concurrency.WithContext(p.ctx))
	if err != nil {
		return err
	}
	track := func(kind string) *series {
		p.all = append(p.all, &series{kind: kind, member: member})
		return p.all[len(p.all)-1]
	}
	request := func(kind string, do func(ctx context.Context, n int) error) {
		s := track(kind)
		p.every(probeInterval, func(n int) {
			ctx, cancel := context.WithTimeout(p.ctx, probeTimeout)
			defer cancel()
			s.record(do(ctx, n))
		})
	}
	do := func(op clientv3.Op) func(context.Context, int) error {
		return func(ctx context.Context, _ int) error { _, err := cli.Do(ctx, op); return err }
	}
	var puts []clientv3.Op
	for _, prefix := range probePrefixes {
		key := prefix + "put/" + member
		request("put", do(clientv3.OpPut(key, "v")))
		request("get", do(clientv3.OpGet(key)))
		puts = append(puts, clientv3.OpPut(prefix+"txn/"+member, "v"))
		events := track("watch")
		p.wg.Go(func() {
			for resp := range cli.Watch(p.ctx, prefix+"put/", clientv3.WithPrefix()) {
				events.record(resp.Err())
			}
		})
	}
	request("list", do(clientv3.OpGet(probePrefixes[0], clientv3.WithFromKey(), clientv3.WithKeysOnly())))
	request("txn", do(clientv3.OpTxn(nil, puts, nil)))
	request("grant", func(ctx context.Context, _ int) error { _, err := cli.Grant(ctx, 3600); return err })
	request("keep-alive", func(ctx context.Context, _ int) error { _, err := cli.KeepAliveOnce(ctx, long.ID); return err })
	request("lock", func(ctx context.Context, n int) error {
		lock := concurrency.NewMutex(session, fmt.Sprint(probePrefixes[1], "lock/", member, "/", n))
		if err := lock.Lock(ctx); err != nil {
			return err
		}
		return lock.Unlock(ctx)
	})
	expiries := track("expiry")
	p.every(expiryInterval, func(n int) {
		expiries.record(p.expire(cli, expiries, fmt.Sprint(probePrefixes[n%2], "expiry/", member, "/", n)))
	})
	for i := range heldLeases {
		// Spread the leases over the time between two renewals, which is a third of their TTL.
		p.wg.Go(func() { p.hold(cli, time.Duration(i)*heldTTL*time.Second/3/heldLeases) })
	}
	return nil
}

// every calls do in a new goroutine at each interval, until the probes stop.
func (p *probes) every(interval time.Duration, do func(n int)) {
	p.wg.Go(func() {
		tick := time.NewTicker(interval)
		defer tick.Stop()
		for n := 0; ; n++ {
			select {
			case <-tick.C:
				p.wg.Go(func() { do(n) })
			case <-p.ctx.Done():
				return
			}
		}
	})
}

// expire puts a key with a short lease, and waits until the key is deleted.
func (p *probes) expire(cli *clientv3.Client, s *series, key string) error {
	ctx, cancel := context.WithTimeout(p.ctx, probeTimeout)
	defer cancel()
	lease, err := cli.Grant(ctx, expiringTTL)
	if err != nil {
		return err
	}
	e := &deletion{due: time.Now().Add(time.Duration(lease.TTL) * time.Second)}
	put, err := cli.Put(ctx, key, "v", clientv3.WithLease(lease.ID))
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.expiries = append(s.expiries, e)
	s.mu.Unlock()
	watching, stop := context.WithCancel(p.ctx)
	defer stop()
	if resp := <-cli.Watch(watching, key, clientv3.WithRev(put.Header.Revision), clientv3.WithFilterPut()); len(resp.Events) == 0 {
		return errors.Join(errors.New("the watch ended"), resp.Err())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	e.seen = time.Now()
	return nil
}

// hold grants a lease after a delay, and renews it until the probes stop. The lease is lost if the
// client gives up on it, because the lease has expired or no renewal has succeeded within its TTL.
func (p *probes) hold(cli *clientv3.Client, delay time.Duration) {
	<-time.After(delay)
	if lease, err := cli.Grant(p.ctx, heldTTL); err == nil {
		if renewals, err := cli.KeepAlive(p.ctx, lease.ID); err == nil {
			for range renewals {
			}
		}
	}
	if p.ctx.Err() == nil {
		p.lostLeases.Add(1)
	}
}

// working returns an error unless every probe has just succeeded, and no lease is lost.
func (p *probes) working(context.Context) error {
	for _, s := range p.all {
		s.mu.Lock()
		n, err := len(s.successes), s.err
		recent := n > 0 && time.Since(s.successes[n-1]) < 2*expiryInterval
		s.mu.Unlock()
		if !recent {
			return errors.Join(fmt.Errorf("no %s succeeds at %s", s.kind, s.member), err)
		}
	}
	if n := p.lostLeases.Load(); n > 0 {
		return fmt.Errorf("%d leases are lost", n)
	}
	return nil
}

// result returns the longest outage of each kind of request at any member.
func (p *probes) result(began, ended time.Time) *outages {
	longest := map[string][]time.Duration{}
	for _, s := range p.all {
		outage := s.outage(began, ended)
		if outage == never {
			logf("%s still fails at %s; last error: %v", s.kind, s.member, s.lastError())
		}
		if longest[s.kind] == nil || outage > longest[s.kind][0] {
			longest[s.kind] = []time.Duration{outage}
		}
	}
	return &outages{runs: longest, lostLeases: int(p.lostLeases.Load())}
}

func (p *probes) stop() {
	p.cancel()
	for _, cli := range p.clients {
		_ = cli.Close()
	}
	p.wg.Wait()
}
