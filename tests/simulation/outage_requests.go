package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// requestKinds lists what a healthy member must serve. A renewedLease adds keep-alives that are in
// flight when a fault strikes.
var requestKinds = []struct {
	name string
	try  func(*requester, context.Context) error
}{
	{"puts", (*requester).put},
	{"gets", (*requester).get},
	{"lists", (*requester).list},
	{"transactions and watches", (*requester).writeAndWatch},
	{"leases", (*requester).outliveLease},
	{"locks", (*requester).passLock},
}

// requester makes one attempt at one kind of request through a member.
type requester struct {
	*round
	via    *member
	client *traffic.Client
	// keys has the index of one test key in each shard.
	keys []int
}

// servesEveryKind sends every kind of request to a member, and retries each until the timeout.
func (r *round) servesEveryKind(m *member, shards []*kvdpb.ShardInfo, timeout time.Duration) error {
	var keys []int
	for _, s := range shards {
		all := keysOf(s)
		keys = append(keys, all[m.Number%len(all)])
	}
	var kinds sync.WaitGroup
	errs := make([]error, len(requestKinds))
	for i, kind := range requestKinds {
		kinds.Go(func() {
			try := func(ctx context.Context) error { return kind.try(&requester{r, m, r.newClient(m), keys}, ctx) }
			if err := retry(timeout, try); err != nil {
				errs[i] = fmt.Errorf("%s fail at %s: %w", kind.name, m.Name, err)
			}
		})
	}
	kinds.Wait()
	return errors.Join(errs...)
}

// send sends a recorded request.
func (q *requester) send(ctx context.Context, request history.Request) error {
	_, err := q.client.Do(ctx, request)
	return errors.Unwrap(err)
}

func (q *requester) put(ctx context.Context) error {
	for _, k := range q.keys {
		if err := q.send(ctx, history.Request{Put: q.client.Put([]byte(traffic.Key(k)))}); err != nil {
			return fmt.Errorf("key %s: %w", traffic.Key(k), err)
		}
	}
	return nil
}

func (q *requester) get(ctx context.Context) error {
	for _, k := range q.keys {
		if err := q.send(ctx, getKey(k)); err != nil {
			return fmt.Errorf("key %s: %w", traffic.Key(k), err)
		}
	}
	return nil
}

func (q *requester) list(ctx context.Context) error {
	return q.send(ctx, history.Request{Range: allKeys()})
}

// writeAndWatch writes all shards in one transaction. The write must reach a new watch, and the
// watch that has been open since the round began.
func (q *requester) writeAndWatch(ctx context.Context) error {
	op, err := q.client.Do(ctx, putAll(q.client, q.keys))
	if err != nil {
		return fmt.Errorf("a transaction: %w", errors.Unwrap(err))
	}
	revision, key := op.Revision(), traffic.Key(pick(q.client.Rand, q.keys))
	if err := q.awaitEvent(ctx, key, revision, clientv3.EventTypePut); err != nil {
		return err
	}
	for q.watchers.PositionOf(q.via.Name) < revision {
		if !timeutil.Sleep(ctx, stepTime) {
			return fmt.Errorf("an open watch is silent at revision %d of %d", q.watchers.PositionOf(q.via.Name), revision)
		}
	}
	return nil
}

// awaitEvent opens a watch at a revision, and waits for an event of the given type.
func (q *requester) awaitEvent(ctx context.Context, key string, revision int64, kind mvccpb.Event_EventType) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for resp := range q.via.cli.Watch(ctx, key, clientv3.WithRev(revision)) {
		if err := resp.Err(); err != nil {
			return fmt.Errorf("a new watch of %s: %w", key, err)
		}
		if slices.ContainsFunc(resp.Events, func(e *clientv3.Event) bool { return e.Type == kind }) {
			return nil
		}
	}
	return fmt.Errorf("a new watch is silent: no %s of %s from revision %d", kind, key, revision)
}

// outliveLease grants a lease, attaches keys in the first and the last shard, renews the lease once
// and waits until it has expired.
func (q *requester) outliveLease(ctx context.Context) error {
	const ttl = 2
	cli := q.via.cli
	lease, err := cli.Grant(ctx, ttl)
	if err != nil {
		return fmt.Errorf("a grant: %w", err)
	}
	first, last, attach := fmt.Sprint("e/", lease.ID), fmt.Sprint("x/", lease.ID), clientv3.WithLease(lease.ID)
	written, err := cli.Txn(ctx).Then(clientv3.OpPut(first, "", attach), clientv3.OpPut(last, "", attach)).Commit()
	if err != nil {
		return fmt.Errorf("attaching keys: %w", err)
	}
	if alive, err := q.via.keepAlive(ctx, lease.ID); err != nil || !alive {
		return fmt.Errorf("a keep-alive: %w", cmp.Or(err, rpctypes.ErrLeaseNotFound))
	}
	if err := q.awaitEvent(ctx, first, written.Header.Revision, clientv3.EventTypeDelete); err != nil {
		return fmt.Errorf("waiting for the expiry: %w", err)
	}
	return nil
}

// passLock takes a new lock, and hands it to a second session that is waiting for it.
func (q *requester) passLock(ctx context.Context) error {
	var locks [2]*concurrency.Mutex
	for i := range locks {
		session, err := concurrency.NewSession(q.via.cli, concurrency.WithTTL(renewedTTL), concurrency.WithContext(ctx))
		if err != nil {
			return fmt.Errorf("opening a session: %w", err)
		}
		defer session.Orphan()
		locks[i] = concurrency.NewMutex(session, fmt.Sprint("b/lock/", q.client.ID))
	}
	// Run the calls in the background, because a failed Lock tries to unlock without a timeout.
	passed := make(chan error, 1)
	go func() {
		err := locks[0].Lock(ctx)
		if err == nil {
			time.AfterFunc(stepTime, func() { _ = locks[0].Unlock(ctx) }) // or the next call fails
			err = locks[1].Lock(ctx)
		}
		passed <- err
	}()
	select {
	case err := <-passed:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keepAlive sends one keep-alive. Unlike the client's KeepAliveOnce, it does not retry.
func (m *member) keepAlive(ctx context.Context, id clientv3.LeaseID) (alive bool, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := pb.NewLeaseClient(m.cli.ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return false, err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}) // Recv returns the error
	resp, err := stream.Recv()
	return resp.GetTTL() > 0, err
}
