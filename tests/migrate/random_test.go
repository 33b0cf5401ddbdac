package migrate

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/feature/migrate/replay"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
)

// requests generates random requests on a few keys and lease IDs, so that they often collide.
type requests struct {
	*rand.Rand
	// plain disables ignore_value and ignore_lease. etcd crashes on them if the same transaction
	// has deleted the key.
	plain bool
}

func (r requests) oneIn(n int) bool { return r.IntN(n) == 0 }

func (r requests) key() []byte {
	key := []byte{"\x00abcd\xff"[r.IntN(6)]}
	switch {
	case r.oneIn(100):
		return append(key, bytes.Repeat([]byte{"k\xff"[r.IntN(2)]}, 400_000)...)
	case r.oneIn(2):
		return append(key, "\x00/x\xff"[r.IntN(4)])
	}
	return key
}

// rangeEnd selects one key, all keys from it on, a prefix, or a range that may be inverted.
func (r requests) rangeEnd(key []byte) []byte {
	return [][]byte{nil, nil, {0}, []byte(clientv3.GetPrefixRangeEnd(string(key))), r.key()}[r.IntN(5)]
}

func (r requests) lease() int64 { return 1 + r.Int64N(4) }

func (r requests) put() *pb.PutRequest {
	put := &pb.PutRequest{Key: r.key(), IgnoreValue: !r.plain && r.oneIn(10), IgnoreLease: !r.plain && r.oneIn(10)}
	if !put.IgnoreValue {
		put.Value = fmt.Append(nil, r.Int())[:r.IntN(4)]
		if r.oneIn(40) {
			put.Value = bytes.Repeat(put.Value, 100_000)
		}
	}
	if !put.IgnoreLease && r.oneIn(4) {
		put.Lease = r.lease()
	}
	return put
}

func (r requests) ops(depth int) (ops []*pb.RequestOp) {
	for range r.IntN(4) {
		op, key := &pb.RequestOp{}, r.key()
		switch choice := r.IntN(6); {
		case choice < depth+1 && depth > 0:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: r.txn(depth - 1)}
		case choice == 5:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key, RangeEnd: r.rangeEnd(key)}}
		default:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: r.put()}
		}
		ops = append(ops, op)
	}
	return ops
}

func (r requests) txn(depth int) *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: r.ops(depth)}
	if r.oneIn(4) {
		txn.Compare = []*pb.Compare{{Key: r.key(), Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_Version{}}}
		txn.Failure = r.ops(depth)
	}
	return txn
}

// repeating returns a transaction that may delete, put and again delete the same key.
func (r requests) repeating() *pb.TxnRequest {
	put := r.put()
	steps := []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: r.key(), RangeEnd: []byte{0}}}},
		{Request: &pb.RequestOp_RequestPut{RequestPut: put}},
		{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: put.Key, RangeEnd: r.rangeEnd(put.Key)}}},
	}
	txn := &pb.TxnRequest{}
	for _, op := range steps[r.IntN(2) : 2+r.IntN(2)] {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: []*pb.RequestOp{op}}}})
	}
	return txn
}

// send sends a round of requests, and returns the revisions that it spans. It compacts only the
// revisions of earlier rounds.
func (r requests) send(ctx context.Context, t *testing.T, client *clientv3.Client) (first, last int64) {
	kv, leases := pb.NewKVClient(client.ActiveConnection()), pb.NewLeaseClient(client.ActiveConnection())
	first = must(client.Put(ctx, "round", "begins")).Header.Revision
	for range 120 {
		var err error
		switch key := r.key(); r.IntN(20) {
		case 0, 1:
			_, err = leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: r.lease(), TTL: 600})
		case 2:
			_, err = leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: r.lease()})
		case 3:
			_, err = kv.Compact(ctx, &pb.CompactionRequest{Revision: 1 + r.Int64N(first-1)})
		case 4:
			_, err = kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key, RangeEnd: r.rangeEnd(key)})
		case 5, 6, 7:
			_, err = kv.Txn(ctx, r.repeating())
		case 8, 9, 10, 11, 12:
			_, err = kv.Put(ctx, requests{Rand: r.Rand}.put())
		default:
			_, err = kv.Txn(ctx, r.txn(2))
		}
		rejections := []error{
			rpctypes.ErrGRPCDuplicateKey, rpctypes.ErrGRPCKeyNotFound, rpctypes.ErrGRPCLeaseNotFound, rpctypes.ErrGRPCLeaseExist, rpctypes.ErrGRPCCompacted,
		}
		if !source.TooLarge(err) && !slices.ContainsFunc(rejections, func(known error) bool { return source.IsError(err, known) }) {
			require.NoError(t, err)
		}
	}
	return first, must(client.Put(ctx, "round", "ends")).Header.Revision
}

// requireSameLeases waits until two clusters have the same lease IDs.
func requireSameLeases(ctx context.Context, t *testing.T, a, b *clientv3.Client) {
	ids := func(c *clientv3.Client) []int64 {
		return slices.Sorted(slices.Values(must(source.Open(source.Config{Client: c}).LeaseIDs(ctx))))
	}
	waitFor(ctx, t, "both clusters have the same leases", func() bool { return slices.Equal(ids(a), ids(b)) })
}

// Random requests arrive unchanged through a migration, its rollback and a mirror.
func TestRandomRequestsSurviveMigrationAndRollback(t *testing.T) {
	t.Parallel()
	ctx, r := testContext(t), requests{Rand: testutil.SharedRand(testutil.NewSeed(t))}
	// The etcds need room for the compare that replication adds to a request of the maximum size.
	roomy := cluster.Options{Binary: binaries.etcd, Args: []string{"--max-request-bytes=2000000"}}
	etcd, mirror := connect(t, start(ctx, t, roomy).Endpoints()...), connect(t, start(ctx, t, roomy).Endpoints()...)
	kvd := connect(t, start(ctx, t, cluster.Options{Binary: binaries.kvd}).Endpoints()...)
	for _, key := range []string{"b", "c/"} {
		must(kvdpb.NewShardAdminClient(kvd.ActiveConnection()).Split(ctx, &kvdpb.ShardSplitRequest{Key: []byte(key)}))
	}

	// One round is in the snapshot, and the standby follows the other.
	r.plain = true
	r.send(ctx, t, etcd)
	forward := carry(ctx, t, etcd, kvd)
	waitFor(ctx, t, "the copy is complete", func() bool { return reached(ctx, kvd) > 1 })
	first, last := r.send(ctx, t, etcd)
	require.Equal(t, last, must(anyOwner().Raise(ctx, etcd)).Revision)
	waitFor(ctx, t, "the standby has caught up", func() bool { return reached(ctx, kvd) == last })
	requireSameLeases(ctx, t, etcd, kvd)
	forward.end()
	admin := kvdpb.NewStandbyAdminClient(kvd.ActiveConnection())
	session := must(admin.Status(ctx, &kvdpb.StandbyStatusRequest{})).Standby.Session
	must(admin.Open(ctx, &kvdpb.StandbyOpenRequest{Session: session, Revision: last}))
	requireSameHistory(ctx, t, etcd, kvd, first, last)

	// The rollback follows some rounds live, and catches up with the others.
	copyAll := func() {
		require.NoError(t, replay.CopyPrefix(ctx, replay.CopyConfig{From: kvd, To: mirror, ToPrefix: "/", Once: true}))
		var sides [2][]string
		for i, side := range []*source.Source{
			source.Open(source.Config{Client: kvd}), source.Open(source.Config{Client: mirror, Key: []byte("/"), RangeEnd: []byte("0")}),
		} {
			sides[i] = contents(ctx, t, side, i)
		}
		require.Equal(t, sides[0], sides[1])
	}
	copyAll()
	r.plain = false
	config := replay.RollbackConfig{From: kvd, To: etcd, ClientsMoved: true, Force: true}
	for round := range 3 {
		var back *rollback
		if round != 1 {
			back = startRollback(ctx, t, config)
		}
		first, last = r.send(ctx, t, kvd)
		if back == nil {
			back = startRollback(ctx, t, config)
		}
		back.await(last)
		requireSameHistory(ctx, t, kvd, etcd, first, last)
		if round == 2 {
			requireSameLeases(ctx, t, kvd, etcd)
		}
		back.stop()
		copyAll()
	}
}
