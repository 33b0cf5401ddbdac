package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Prefix is the prefix of the keys that Steady's writers use, and Keys is their number.
	Prefix = "steady/"
	Keys   = 1000
	// left and right are two keys that sort before and after the keys under Prefix. Each
	// cross-shard transaction writes both.
	left, right = "pair/left", "steady~/right"
	// leased is a key that is attached to a lease of leaseTTL seconds, which the load keeps alive.
	leased   = "pair/leased"
	leaseTTL = 15
	// watchStart and watchEnd bound the watched range.
	watchStart, watchEnd = "pair/", "steady~0"
	// steadyInterval is the time between two iterations of a client's request loop.
	steadyInterval = 4 * time.Millisecond
	// watchTimeout limits how long Finish waits for the watches to catch up.
	watchTimeout = 2 * time.Minute
)

// Key returns the i-th key of the steady load, modulo Keys.
func Key(i int) string { return fmt.Sprintf("%s%03d", Prefix, i%Keys) }

// SteadyOptions select the parts of a Steady load.
type SteadyOptions struct {
	// Writers is the number of writers, which share the clients.
	Writers int
	// Pairs adds a client that writes and reads two distant keys in transactions.
	Pairs bool
	// Lease adds a lease that must stay alive.
	Lease bool
	// Exclusive declares that no other client writes to the watched range, so that an event without
	// an acknowledged write is an error.
	Exclusive bool
}

// Steady is a light background load for tests that split, merge or move shards, or add and remove
// members. Writers put, read and count keys, and each client watches all keys.
//
// Requests are not retried beyond what the client library does itself, and every error counts as a
// failure. Each watch must deliver every acknowledged write exactly once, atomically and in
// revision order.
type Steady struct {
	ctx      context.Context
	options  SteadyOptions
	requests *Generator
	watches  []*watch
	cli      *clientv3.Client
	lease    clientv3.LeaseID
	// endStreams ends the watches and the lease's keep-alives.
	endStreams context.CancelFunc

	mu struct {
		sync.Mutex
		phases []*phase
		acked  []write
	}
}

// write is one revision, as acknowledged to a writer or as delivered by a watch.
type write struct {
	revision int64
	// events lists the revision's changes as text, with one "key=value" line per key.
	events string
	at     time.Time
}

// StartSteady starts the load. The caller must call Finish.
func StartSteady(ctx context.Context, clients []*clientv3.Client, o SteadyOptions) (*Steady, error) {
	streams, cancel := context.WithCancel(ctx)
	s := &Steady{ctx: ctx, options: o, requests: New(ctx), cli: clients[0], endStreams: cancel}
	s.Phase("start")
	if o.Lease {
		if err := s.keepLease(streams); err != nil {
			cancel()
			return nil, fmt.Errorf("creating the load's lease: %w", err)
		}
	}
	first, err := s.cli.Get(ctx, leased)
	if err != nil {
		cancel()
		return nil, fmt.Errorf("reading the revision to watch from: %w", err)
	}
	for i, cli := range clients {
		w := &watch{name: fmt.Sprintf("watch %d", i), changed: make(chan struct{}, 1), done: make(chan struct{})}
		s.watches = append(s.watches, w)
		go w.follow(streams, cli, first.Header.Revision+1, func(err error) { s.failed(w.name, time.Now(), err) })
	}
	// The loops always return nil, because writeKey and writePair record their own errors in the
	// current phase.
	s.requests.Loop(o.Writers, steadyInterval, func(writer, n int) error {
		s.writeKey(clients[writer%len(clients)], writer, n)
		return nil
	})
	if o.Pairs {
		s.requests.Loop(1, steadyInterval, func(_, n int) error {
			s.writePair(clients[len(clients)-1], fmt.Sprint(n))
			return nil
		})
	}
	return s, nil
}

// keepLease grants the lease, attaches its key, and keeps it alive until ctx ends.
func (s *Steady) keepLease(ctx context.Context) error {
	lease, err := s.cli.Grant(ctx, leaseTTL)
	if err != nil {
		return err
	}
	s.lease = lease.ID
	if _, err := s.cli.Put(ctx, leased, "v", clientv3.WithLease(lease.ID)); err != nil {
		return err
	}
	alive, err := s.cli.KeepAlive(ctx, lease.ID)
	if err != nil {
		return err
	}
	go func() {
		for range alive {
		}
		if ctx.Err() == nil {
			s.failed("keep-alive", time.Now(), errStreamEnded)
		}
	}()
	return nil
}

// writeKey runs the n-th iteration of a writer. It puts a key, using a single-key transaction in
// every 8th iteration. Every 4th iteration also reads the key back, and every 16th counts all keys.
func (s *Steady) writeKey(cli *clientv3.Client, writer, n int) {
	key, value := Key(n*37+writer*101), fmt.Sprint(writer, "-", n)
	var wrote int64
	began := time.Now()
	if n%8 == 7 {
		always := clientv3.Compare(clientv3.Version(key), ">", -1)
		resp, err := cli.Txn(s.ctx).If(always).Then(clientv3.OpPut(key, value), clientv3.OpGet(key)).Commit()
		if err == nil {
			wrote = resp.Header.Revision
			if got := resp.Responses[1].GetResponseRange().Kvs; len(got) != 1 || string(got[0].Value) != value {
				err = fmt.Errorf("read %v in the transaction that put %q", got, value)
			}
		}
		s.done("transaction", began, err)
	} else {
		resp, err := cli.Put(s.ctx, key, value)
		if err == nil {
			wrote = resp.Header.Revision
		}
		s.done("put", began, err)
	}
	if wrote > 0 {
		s.ack(wrote, event(key, value))
	}
	if n%4 == 0 {
		began = time.Now()
		got, err := cli.Get(s.ctx, key)
		if err == nil && (got.Header.Revision < wrote || wrote > 0 && len(got.Kvs) != 1) {
			err = fmt.Errorf("%d keys at revision %d after a put at %d", len(got.Kvs), got.Header.Revision, wrote)
		}
		s.done("get", began, err)
	}
	if n%16 == 0 {
		began = time.Now()
		_, err := cli.Get(s.ctx, Prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
		s.done("count", began, err)
	}
}

// writePair writes v to left and right in one transaction, and reads both back in another.
func (s *Steady) writePair(cli *clientv3.Client, v string) {
	began := time.Now()
	put, err := cli.Txn(s.ctx).Then(clientv3.OpPut(left, v), clientv3.OpPut(right, v)).Commit()
	s.done("cross-shard transaction", began, err)
	if err != nil {
		return
	}
	s.ack(put.Header.Revision, event(left, v)+event(right, v))
	began = time.Now()
	got, err := cli.Txn(s.ctx).Then(clientv3.OpGet(left), clientv3.OpGet(right)).Commit()
	if err == nil {
		for _, r := range got.Responses {
			kvs := r.GetResponseRange().Kvs
			if len(kvs) != 1 || string(kvs[0].Value) != v || kvs[0].ModRevision != put.Header.Revision {
				err = fmt.Errorf("read %v after transaction %s at revision %d", kvs, v, put.Header.Revision)
			}
		}
	}
	s.done("cross-shard read", began, err)
}

func (s *Steady) ack(revision int64, events string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.acked = append(s.mu.acked, write{revision: revision, events: events, at: time.Now()})
}

// Finish stops the load, waits until every watch has delivered every acknowledged write, and
// returns the statistics of each phase. The error reports failed requests and watches, and events
// that were lost, repeated or out of order.
func (s *Steady) Finish() ([]Figures, error) {
	defer s.endStreams()
	errs := []error{s.requests.Stop()}
	slices.SortFunc(s.mu.acked, func(a, b write) int { return cmp.Compare(a.revision, b.revision) })
	ctx, cancel := context.WithTimeout(s.ctx, watchTimeout)
	defer cancel()
	for _, w := range s.watches {
		lags, err := w.compare(ctx, s.mu.acked, s.options.Exclusive)
		if err != nil {
			s.failed(w.name, time.Now(), err)
		}
		s.mu.Lock()
		for i, lag := range lags {
			at := s.mu.acked[i].at
			s.phaseLocked(at).lags.add(w.name, at, lag)
		}
		s.mu.Unlock()
	}
	if s.options.Lease {
		got, err := s.cli.TimeToLive(s.ctx, s.lease, clientv3.WithAttachedKeys())
		if err == nil && (got.TTL < 1 || len(got.Keys) != 1) {
			err = fmt.Errorf("it has %d s left and %d keys", got.TTL, len(got.Keys))
		}
		if err != nil {
			s.failed("lease", time.Now(), err)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var all []Figures
	for _, p := range s.mu.phases {
		if len(p.requests.took)+p.errors > 0 {
			all = append(all, p.figures())
		}
		errs = append(errs, p.errs...)
	}
	return all, errors.Join(errs...)
}
