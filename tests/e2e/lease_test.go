package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// grant creates a lease with the given TTL in seconds.
func (e *env) grant(t *testing.T, ttl int64) clientv3.LeaseID {
	t.Helper()
	r, err := e.cli.Grant(testcluster.Context(t), ttl)
	require.NoError(t, err)
	return r.ID
}

// timeToLive asks every member for a lease's remaining TTL. All must agree on whether the lease
// exists.
func (e *env) timeToLive(t *testing.T, id clientv3.LeaseID) *clientv3.LeaseTimeToLiveResponse {
	t.Helper()
	var first *clientv3.LeaseTimeToLiveResponse
	for _, cli := range e.pinned {
		r, err := cli.TimeToLive(testcluster.Context(t), id, clientv3.WithAttachedKeys())
		require.NoError(t, err)
		if first == nil {
			first = r
		}
		if (r.TTL < 0) != (first.TTL < 0) || r.GrantedTTL != first.GrantedTTL || fmt.Sprintf("%q", r.Keys) != fmt.Sprintf("%q", first.Keys) {
			t.Fatalf("members tell different things: %d of %d s with %q, and %d of %d s with %q",
				first.TTL, first.GrantedTTL, first.Keys, r.TTL, r.GrantedTTL, r.Keys)
		}
	}
	return first
}

func testLeaseLife(t *testing.T, e *env, p string) {
	e.split(t, p+"b")
	before, err := e.cli.Get(testcluster.Context(t), p)
	require.NoError(t, err)
	granted := time.Now()
	g, err := e.cli.Grant(testcluster.Context(t), 60)
	require.NoError(t, err)
	if g.TTL != 60 || g.ID == 0 || g.Revision != before.Header.Revision {
		t.Fatalf("granted %+v at revision %d", g, before.Header.Revision)
	}
	e.put(t, p+"b", "1", clientv3.WithLease(g.ID))
	e.put(t, p+"a", "1", clientv3.WithLease(g.ID))
	l := e.timeToLive(t, g.ID)
	if l.TTL < testutil.TTLLeft(60, granted) || l.TTL > 60 || l.GrantedTTL != 60 || fmt.Sprintf("%s", l.Keys) != fmt.Sprintf("[%sa %sb]", p, p) {
		t.Fatalf("left %+v, keys %q", l, l.Keys)
	}
	listed, err := e.cli.Leases(testcluster.Context(t))
	require.NoError(t, err)
	found := 0
	for _, s := range listed.Leases {
		if s.ID == g.ID {
			found++
		}
	}
	if found != 1 {
		t.Fatalf("lease %x is listed %d times", g.ID, found)
	}
	ka, err := e.pinned[1].KeepAliveOnce(testcluster.Context(t), g.ID)
	if err != nil || ka.TTL != 60 {
		t.Fatalf("kept alive: %+v, %v", ka, err)
	}
	_, err = e.pinned[2].Revoke(testcluster.Context(t), g.ID)
	require.NoError(t, err)
	if l := e.timeToLive(t, g.ID); l.TTL != -1 || len(l.Keys) != 0 {
		t.Fatalf("left of a revoked lease: %+v", l)
	}
	if r, err := e.cli.Get(testcluster.Context(t), p, clientv3.WithPrefix()); err != nil || r.Count != 0 {
		t.Fatalf("keys of a revoked lease: %+v, %v", r, err)
	}
}

func testLeaseErrors(t *testing.T, e *env, p string) {
	ctx := testcluster.Context(t)
	id := e.grant(t, 60)
	lease := clientv3.NewLease(e.cli)
	wants := func(what string, err, want error) {
		t.Helper()
		if err == nil || err.Error() != want.Error() {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
	}
	_, err := clientv3.RetryLeaseClient(e.cli).LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: int64(id), TTL: 60})
	wants("grant of a lease that exists", err, rpctypes.ErrGRPCLeaseExist)
	_, err = lease.Grant(ctx, 9_000_000_001)
	wants("grant for too long", err, rpctypes.ErrLeaseTTLTooLarge)
	_, err = lease.Revoke(ctx, id+1)
	wants("revoke of no lease", err, rpctypes.ErrLeaseNotFound)
	_, err = lease.KeepAliveOnce(ctx, id+1)
	wants("keep-alive of no lease", err, rpctypes.ErrLeaseNotFound)
	_, err = e.cli.Put(ctx, p+"k", "v", clientv3.WithLease(id+1))
	wants("put with no lease", err, rpctypes.ErrLeaseNotFound)
	// An unknown lease is not an error in the branch that is not taken.
	_, err = e.cli.Txn(ctx).If(clientv3.Compare(clientv3.Version(p+"k"), "=", 0)).
		Then(clientv3.OpPut(p+"k", "v", clientv3.WithLease(id))).Else(clientv3.OpPut(p+"k", "v", clientv3.WithLease(id+1))).Commit()
	assert.NoError(t, err)
	r, err := lease.Grant(ctx, 1)
	if err != nil || r.TTL != 2 {
		t.Errorf("grant for a second: %+v, %v; want the least there is, 2", r, err)
	}
	r, err = lease.Grant(ctx, 9_000_000_000)
	if err != nil || r.TTL != 9_000_000_000 {
		t.Errorf("grant for the longest there is: %+v, %v", r, err)
	}
	for _, id := range []clientv3.LeaseID{id, r.ID} {
		if _, err := lease.Revoke(ctx, id); err != nil {
			t.Error(err)
		}
	}
}

func testLeaseAttachAndDetach(t *testing.T, e *env, p string) {
	e.split(t, p+"b", p+"d")
	ctx := testcluster.Context(t)
	one, two := e.grant(t, 60), e.grant(t, 60)
	keys := func(id clientv3.LeaseID) string {
		var names []string
		for _, k := range e.timeToLive(t, id).Keys {
			names = append(names, strings.TrimPrefix(string(k), p))
		}
		return strings.Join(names, " ")
	}
	check := func(step, want1, want2 string) {
		t.Helper()
		if got1, got2 := keys(one), keys(two); got1 != want1 || got2 != want2 {
			t.Fatalf("%s: attached %q and %q, want %q and %q", step, got1, got2, want1, want2)
		}
	}
	for _, k := range []string{"a", "b", "c", "d", "e"} {
		e.put(t, p+k, "1", clientv3.WithLease(one))
	}
	check("all to one", "a b c d e", "")
	e.put(t, p+"b", "2", clientv3.WithLease(two))
	check("b to the other", "a c d e", "b")
	e.put(t, p+"c", "2")
	check("c to none", "a d e", "b")
	e.put(t, p+"d", "2", clientv3.WithIgnoreLease())
	check("d stays where it is", "a d e", "b")
	_, err := e.cli.Delete(ctx, p+"e")
	require.NoError(t, err)
	check("e deleted", "a d", "b")
	_, err = e.cli.Txn(ctx).Then(clientv3.OpPut(p+"a", "3", clientv3.WithLease(two)), clientv3.OpDelete(p+"b")).Commit()
	require.NoError(t, err)
	check("a to the other, b deleted", "d", "a")
	_, err = e.cli.Revoke(ctx, one)
	require.NoError(t, err)
	r, err := e.cli.Get(ctx, p, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	require.NoError(t, err)
	if len(r.Kvs) != 2 || string(r.Kvs[0].Key) != p+"a" || r.Kvs[0].Lease != int64(two) || string(r.Kvs[1].Key) != p+"c" || r.Kvs[1].Lease != 0 {
		t.Fatalf("after the revoke: %v", r.Kvs)
	}
	_, err = e.cli.Revoke(ctx, two)
	require.NoError(t, err)
}

// testLeaseOfKeysOnly checks that every kind of keys-only range returns each key's lease ID. etcd
// 3.7 omits the lease ID, but Vitess needs it to find the holder of a lock.
func testLeaseOfKeysOnly(t *testing.T, e *env, p string) {
	onlyKvd(t)
	ctx := testcluster.Context(t)
	lease, err := e.cli.Grant(ctx, 60)
	require.NoError(t, err)
	e.split(t, p+"m")
	for _, k := range []string{"a", "b", "x"} {
		e.put(t, p+k, "value", clientv3.WithLease(lease.ID))
	}
	check := func(how string, kvs []*mvccpb.KeyValue, n int) {
		t.Helper()
		if len(kvs) != n {
			t.Errorf("%s: %d keys, want %d", how, len(kvs), n)
		}
		for _, kv := range kvs {
			if kv.Lease != int64(lease.ID) || len(kv.Value) > 0 {
				t.Errorf("%s: %v", how, kv)
			}
		}
	}
	check("one key", e.get(t, p+"a", clientv3.WithKeysOnly()).Kvs, 1)
	check("one shard", e.get(t, p+"a", clientv3.WithRange(p+"c"), clientv3.WithKeysOnly()).Kvs, 2)
	check("two shards", e.get(t, p, clientv3.WithPrefix(), clientv3.WithKeysOnly()).Kvs, 3)
	check("sorted by value", e.get(t, p, clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend)).Kvs, 3)
	txn := e.commit(t, e.cli.Txn(ctx).Then(clientv3.OpGet(p, clientv3.WithPrefix(), clientv3.WithKeysOnly())))
	check("transaction", txn.Responses[0].GetResponseRange().Kvs, 3)
	stream, err := e.kv().RangeStream(ctx, &etcdserverpb.RangeRequest{Key: []byte(p), RangeEnd: []byte(clientv3.GetPrefixRangeEnd(p)), KeysOnly: true})
	require.NoError(t, err)
	var kvs []*mvccpb.KeyValue
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		kvs = append(kvs, m.RangeResponse.Kvs...)
	}
	check("stream", kvs, 3)
}

// testLeaseRevokeRevision checks that the response to a lease revocation has the revision at which
// the lease's keys were deleted, despite concurrent writes.
func testLeaseRevokeRevision(t *testing.T, e *env, p string) {
	e.split(t, p+"b", p+"c")
	ctx := testcluster.Context(t)
	busy, stop := context.WithCancel(ctx)
	var writers sync.WaitGroup
	for i := range 4 {
		writers.Go(func() {
			for busy.Err() == nil {
				// Ignore errors, because the last put is canceled when the test ends.
				_, _ = e.pinned[i%3].Put(busy, fmt.Sprint(p, "c", i), "busy")
			}
		})
	}
	defer writers.Wait()
	defer stop()
	for i := range 10 {
		id := e.grant(t, 60)
		e.put(t, p+"a", "1", clientv3.WithLease(id))
		last := e.put(t, p+"b", "1", clientv3.WithLease(id))
		r, err := e.pinned[i%3].Revoke(ctx, id)
		require.NoError(t, err)
		want := fmt.Sprintf("delete a@%d, delete b@%[1]d", r.Header.Revision)
		deletes := e.cli.Watch(ctx, p, clientv3.WithRange(p+"c"), clientv3.WithRev(last+1), clientv3.WithFilterPut())
		if got := collect(t, deletes, 2); got != want {
			t.Errorf("the watch has %s, the answer %s", got, want)
		}
	}
}

// testLeaseExpiry checks that leases expire neither early nor very late, and that all keys of a
// lease are deleted in one revision.
func testLeaseExpiry(t *testing.T, e *env, p string) {
	e.split(t, p+"b", p+"c")
	ctx := testcluster.Context(t)
	began := time.Now()
	id := e.grant(t, 8)
	first := e.put(t, p+"a", "1", clientv3.WithLease(id))
	e.put(t, p+"b", "1", clientv3.WithLease(id))
	e.put(t, p+"c", "1", clientv3.WithLease(id))
	r, ok := <-e.cli.Watch(ctx, p, clientv3.WithPrefix(), clientv3.WithRev(first), clientv3.WithFilterPut())
	if !ok {
		t.Fatalf("the lease did not end: %v", ctx.Err())
	}
	if r.Err() != nil {
		t.Fatal(r.Err())
	}
	took := time.Since(began)
	if len(r.Events) != 3 {
		t.Fatalf("deleted in parts: %v", r.Events)
	}
	for _, ev := range r.Events {
		if ev.Type != mvccpb.DELETE || ev.Kv.ModRevision != r.Events[0].Kv.ModRevision {
			t.Fatalf("event %v", ev)
		}
	}
	if took < 8*time.Second || took > time.Minute {
		t.Fatalf("a lease of 8 s ended after %v", took)
	}
	if l := e.timeToLive(t, id); l.TTL != -1 {
		t.Fatalf("left: %+v", l)
	}
}

// testLeaseKeepAlive checks that keep-alives through each member keep a lease alive beyond its TTL.
func testLeaseKeepAlive(t *testing.T, e *env, p string) {
	ctx := testcluster.Context(t)
	var ids []clientv3.LeaseID
	began := time.Now()
	for i, cli := range e.pinned {
		id := e.grant(t, 8)
		ids = append(ids, id)
		e.put(t, fmt.Sprint(p, i), "1", clientv3.WithLease(id))
		answers, err := cli.KeepAlive(ctx, id)
		require.NoError(t, err)
		go func() {
			for range answers {
			}
		}()
	}
	for time.Since(began) < 10*time.Second {
		for _, id := range ids {
			if l := e.timeToLive(t, id); l.TTL < 0 {
				t.Fatalf("lease %x ended after %v while it was kept alive", id, time.Since(began))
			}
		}
		if !timeutil.Sleep(ctx, 200*time.Millisecond) {
			t.Fatal(ctx.Err())
		}
	}
	for _, id := range ids {
		_, err := e.cli.Revoke(ctx, id)
		require.NoError(t, err)
	}
}
