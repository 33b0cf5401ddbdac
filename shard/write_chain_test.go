package shard

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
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
// If rangeEnds are given, the request may also use ranges from those two keys to one of the ends.
func randomHotRequest(rng *rand.Rand, revision int64, other []byte, rangeEnds ...string) Request {
	flip := func(oneIn int) bool { return rng.IntN(oneIn) == 0 }
	hot := []byte("hot")
	put := func(key []byte) *pb.PutRequest {
		if flip(6) {
			return &pb.PutRequest{Key: key, IgnoreValue: true}
		}
		return &pb.PutRequest{Key: key, Value: fmt.Append(nil, rng.IntN(3)), PrevKv: flip(2)}
	}
	end := func() []byte {
		if len(rangeEnds) == 0 || !flip(3) {
			return nil
		}
		return []byte(rangeEnds[rng.IntN(len(rangeEnds))])
	}
	remove := func(key []byte) *pb.DeleteRangeRequest {
		return &pb.DeleteRangeRequest{Key: key, RangeEnd: end(), PrevKv: flip(2)}
	}
	change := func(key []byte) *pb.RequestOp {
		if flip(4) {
			return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: remove(key)}}
		}
		return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put(key)}}
	}
	near := revision - 3 + rng.Int64N(8)
	read := func(key []byte) *pb.RequestOp {
		req := &pb.RangeRequest{
			Key: key, RangeEnd: end(), CountOnly: flip(5), KeysOnly: flip(5), Limit: rng.Int64N(3),
			SortTarget: pb.RangeRequest_SortTarget(rng.IntN(5)), SortOrder: pb.RangeRequest_SortOrder(rng.IntN(3)),
		}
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
	compare.Key, compare.RangeEnd, compare.Result = hot, end(), pb.Compare_CompareResult(rng.IntN(4))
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
			req := randomHotRequest(rng, revision, fmt.Append(nil, "other", rng.IntN(4)), "other2", "p")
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

// putAndRead returns a transaction that puts a key and then reads a range.
func putAndRead(key string, read *pb.RangeRequest) *Request {
	return &Request{Txn: &pb.TxnRequest{Success: []*pb.RequestOp{
		{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}},
		{Request: &pb.RequestOp_RequestRange{RequestRange: read}},
	}}}
}

func TestQueuedLockTransactionsShareOneRaftEntry(t *testing.T) {
	r, _, _ := single(t, nil)
	oldest := &pb.RangeRequest{Key: []byte("hot"), RangeEnd: []byte("hou"), Limit: 1, SortTarget: pb.RangeRequest_CREATE}
	answers, release := queueForHotKey(t, r, putAndRead("hot/2", oldest), putAndRead("hot/1", oldest))
	release()
	first, second := await(t, answers[0]), await(t, answers[1])
	require.Equal(t, first.Applied, second.Applied)
	owner := second.Txn.Responses[1].GetResponseRange().Kvs[0]
	require.Equal(t, "hot/2", string(owner.Key))
	require.Equal(t, first.Revision, owner.CreateRevision)
}

func TestLargeRangeRequestCommitsOutsideOfChains(t *testing.T) {
	from, to := []byte("hot"), []byte("hou")
	for _, large := range []*Request{
		putAndRead("hot", &pb.RangeRequest{Key: from, RangeEnd: to}),
		putAndRead("hot", &pb.RangeRequest{Key: from, RangeEnd: to, CountOnly: true}),
		putAndRead("hot", &pb.RangeRequest{Key: from, RangeEnd: to, Revision: 4}),
		{Delete: &pb.DeleteRangeRequest{Key: from, RangeEnd: to}},
	} {
		for position := range 2 {
			r, _, _ := single(t, nil)
			for i := range 3 {
				await(t, call(r, putReq(fmt.Sprint("hot", i, strings.Repeat("x", maxChainScanBytes/2)), "v")))
			}
			requests := []*Request{putReq("hot", "v"), putReq("hot", "v")}
			requests[position] = new(*large)
			answers, release := queueForHotKey(t, r, requests...)
			release()
			reply := await(t, answers[position])
			require.NotEqual(t, reply.Applied, await(t, answers[1-position]).Applied)
			switch {
			case reply.Delete != nil:
				require.EqualValues(t, 3+position, reply.Delete.Deleted)
			case large.Txn.Success[1].GetRequestRange().Revision != 0:
				require.EqualValues(t, 3, reply.Txn.Responses[1].GetResponseRange().Count)
			default:
				require.EqualValues(t, 4, reply.Txn.Responses[1].GetResponseRange().Count)
			}
			require.NoError(t, r.tenure.Load().pipeline.Drain(t.Context()), "all admissions are returned")
		}
	}
}

func TestWritesThatShareAWaiterFormOneChain(t *testing.T) {
	for _, commits := range []bool{true, false} {
		r, seq, _ := single(t, nil)
		tenure := r.tenure.Load()
		releaseOther, err := tenure.Exclude(t.Context(), keyspace.UserSpan([]byte("other"), nil))
		require.NoError(t, err)
		releaseThird, err := tenure.Exclude(t.Context(), keyspace.UserSpan([]byte("third"), nil))
		require.NoError(t, err)
		answers, release := queueForHotKey(t, r, putReq("hot", "1"), putReq("other", "2"), putReq("third", "3"),
			putAndRead("hot", &pb.RangeRequest{Key: []byte("other")}), putAndRead("hot", &pb.RangeRequest{Key: []byte("third")}))
		seq.set(func() { seq.mu.held = make(chan struct{}) })
		release()
		until(t, "the first chain requests its revision", func() bool { return tenure.pipeline.Backlog().Batches == 1 })
		releaseOther()
		releaseThird()
		if !commits {
			tenure.End()
			for _, a := range answers {
				require.ErrorAs(t, (<-a).err, new(*NotOwnerError))
			}
		}
		seq.set(func() { close(seq.mu.held); seq.mu.held = nil })
		if commits {
			entry := await(t, answers[1]).Applied
			require.Equal(t, entry, await(t, answers[2]).Applied)
			for i, value := range []string{"2", "3"} {
				reply := await(t, answers[3+i])
				require.Equal(t, entry, reply.Applied)
				require.Equal(t, value, string(reply.Txn.Responses[1].GetResponseRange().Kvs[0].Value))
			}
			require.NoError(t, tenure.pipeline.Drain(t.Context()), "all admissions are returned")
		}
	}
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
