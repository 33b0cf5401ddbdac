package shard

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/ownership"
)

// queueForHotKey sends requests that all wait for the latch of the key "hot", until release.
func queueForHotKey(t *testing.T, r *Replica, requests ...*Request) (answers []<-chan answer, release func()) {
	release, err := r.tenure.Load().Exclude(t.Context(), keyspace.UserSpan([]byte("hot"), nil))
	require.NoError(t, err)
	for _, req := range requests {
		answers = append(answers, call(r, req))
	}
	return answers, release
}

// randomHotRequest returns a request that latches "hot" for writing, and may use the key other.
func randomHotRequest(rng *rand.Rand, revision int64, other []byte) Request {
	flip := func(oneIn int) bool { return rng.IntN(oneIn) == 0 }
	hot := []byte("hot")
	put := func(key []byte) *pb.PutRequest {
		if flip(6) {
			return &pb.PutRequest{Key: key, IgnoreValue: true}
		}
		return &pb.PutRequest{Key: key, Value: fmt.Append(nil, rng.IntN(3)), PrevKv: flip(2)}
	}
	remove := func(key []byte) *pb.DeleteRangeRequest { return &pb.DeleteRangeRequest{Key: key, PrevKv: flip(2)} }
	change := func(key []byte) *pb.RequestOp {
		if flip(4) {
			return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: remove(key)}}
		}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(key)}}
	}
	near := revision - 3 + rng.Int64N(8)
	read := func(key []byte) *pb.RequestOp {
		req := &pb.RangeRequest{Key: key, CountOnly: flip(5), KeysOnly: flip(5)}
		if flip(4) {
			req.RangeEnd = []byte(string(key) + "\x00")
		}
		if flip(40) {
			req.MaxModRevision = near
		}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: req}}
	}
	switch rng.IntN(6) {
	case 0:
		return Request{Put: put(hot)}
	case 1:
		return Request{Delete: remove(hot)}
	}
	compare := []*pb.Compare{
		{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: near}},
		{Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: near}},
		{Target: pb.Compare_VERSION, TargetUnion: &pb.Compare_Version{Version: rng.Int64N(3)}},
		{Target: pb.Compare_VALUE, TargetUnion: &pb.Compare_Value{Value: []byte("1")}},
	}[rng.IntN(4)]
	compare.Key, compare.Result = hot, pb.Compare_CompareResult(rng.IntN(4))
	txn := &pb.TxnRequest{
		Compare: []*pb.Compare{compare},
		Success: []*pb.RequestOp{read(other), change(hot), change(other), read(hot)},
		Failure: []*pb.RequestOp{read(hot)},
	}
	if flip(4) {
		txn = &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}}}
	}
	return Request{Txn: txn}
}

func TestBatchedWritesToOneKeyMatchSerialExecution(t *testing.T) {
	chained, _, _ := single(t, nil)
	serial, _, _ := single(t, nil)
	rng := rand.New(rand.NewPCG(1, 1))
	revision := int64(1)
	for range 150 {
		var requests []*Request
		var wants []answer
		for range 2 + rng.IntN(12) {
			req := randomHotRequest(rng, revision, fmt.Append(nil, "other", rng.IntN(2)))
			requests, wants = append(requests, new(req)), append(wants, <-call(serial, &req))
		}
		answers, release := queueForHotKey(t, chained, requests...)
		release()
		for i, want := range wants {
			got := <-answers[i]
			require.Equal(t, want.err, got.err)
			if want.err == nil {
				requireSame(t, want.reply.Put, got.reply.Put)
				requireSame(t, want.reply.Delete, got.reply.Delete)
				requireSame(t, want.reply.Txn, got.reply.Txn)
			}
		}
		all := await(t, call(serial, listReq("a", "z")))
		requireSame(t, all.Range, await(t, call(chained, listReq("a", "z"))).Range)
		revision = all.Revision
	}
	require.Less(t, chained.applied.Load(), serial.applied.Load()*2/3, "few requests shared an entry")
}

func TestQueuedPutsToOneKeyShareOneRaftEntry(t *testing.T) {
	r, _, _ := single(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	canceled := putReq("hot", "never")
	canceled.Ctx = ctx
	answers, release := queueForHotKey(t, r, putReq("hot", "1"), canceled, putReq("hot", "2"))
	cancel()
	require.ErrorIs(t, (<-answers[1]).err, context.Canceled)
	release()
	first, second := await(t, answers[0]), await(t, answers[2])
	require.Equal(t, first.Applied, second.Applied)
	require.Equal(t, first.Revision+1, second.Revision)
	kv := await(t, call(r, getReq("hot"))).Range.Kvs[0]
	require.Equal(t, []int64{first.Revision, second.Revision, 2}, []int64{kv.CreateRevision, kv.ModRevision, kv.Version})
	require.NoError(t, r.tenure.Load().pipeline.Drain(t.Context()), "all admissions are returned")
}

func TestBatchedWritesToOneKeyReturnNoResultBeforeCommit(t *testing.T) {
	for _, commits := range []bool{true, false} {
		r, seq, _ := single(t, nil)
		await(t, call(r, putReq("hot", "1")))
		remove := &pb.DeleteRangeRequest{Key: []byte("hot")}
		answers, release := queueForHotKey(t, r,
			&Request{Delete: remove}, &Request{Delete: remove}, &Request{Put: &pb.PutRequest{Key: remove.Key, IgnoreValue: true}})
		seq.set(func() { seq.mu.held = make(chan struct{}) })
		release()
		tenure := r.tenure.Load()
		until(t, "the chain requests its revisions", func() bool { return tenure.pipeline.Backlog().Batches == 1 })
		for _, a := range answers {
			require.Empty(t, a)
		}
		if !commits {
			tenure.End()
			for _, a := range answers {
				require.ErrorAs(t, (<-a).err, new(*NotOwnerError))
			}
		}
		seq.set(func() { close(seq.mu.held); seq.mu.held = nil })
		if commits {
			require.EqualValues(t, 1, await(t, answers[0]).Delete.Deleted)
			require.Zero(t, await(t, answers[1]).Delete.Deleted)
			require.ErrorIs(t, (<-answers[2]).err, rpctypes.ErrGRPCKeyNotFound)
		}
	}
}

func TestQueuedWriteToHotKeyFailsWithOutdatedAuthVersion(t *testing.T) {
	r, _, _ := single(t, nil)
	outdated := putReq("hot", "2")
	outdated.Auth = 7
	answers, release := queueForHotKey(t, r, putReq("hot", "1"), outdated)
	release()
	await(t, answers[0])
	require.ErrorIs(t, (<-answers[1]).err, ownership.ErrOldAuth)
}
