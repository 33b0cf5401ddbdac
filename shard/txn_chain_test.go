package shard

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/version"
)

// localShards starts shards that meet at the given keys, and have their owners on the same member.
func localShards(t *testing.T, splits ...string) (shards []*Replica, seq *fakeSequencer) {
	seq = newFakeSequencer()
	hosts := newStoryHosts(1)
	for i := range len(splits) + 1 {
		desc := wholeShard()
		desc.Shard += uint64(i)
		if i > 0 {
			desc.Start = keyspace.User([]byte(splits[i-1]))
		}
		if i < len(splits) {
			desc.End = keyspace.User([]byte(splits[i]))
		}
		g := newFakeGroup(t)
		n := g.addNode(seq, func(c *Config) {
			c.Shard, c.Descriptor, c.Workers, c.Txns = desc.Shard, desc, hosts.workers[0], hosts
			c.Level = func() version.Level { return version.Newest }
		})
		hosts.add(n.replica)
		g.lead(n)
		until(t, "serving", n.replica.Serving)
		shards = append(shards, n.replica)
	}
	return shards, seq
}

func twoShards(t *testing.T, at string) (left, right *Replica, seq *fakeSequencer) {
	shards, seq := localShards(t, at)
	return shards[0], shards[1], seq
}

func putKeys(keys ...string) *Request {
	txn := &pb.TxnRequest{}
	for _, key := range keys {
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}})
	}
	return &Request{Txn: txn}
}

// changedKeys reports whether a response shows a change of any key.
func changedKeys(put *pb.PutResponse, remove *pb.DeleteRangeResponse, txn *pb.TxnResponse) bool {
	return put != nil || remove.GetDeleted() > 0 || slices.ContainsFunc(txn.GetResponses(), func(op *pb.ResponseOp) bool {
		return changedKeys(op.GetResponsePut(), op.GetResponseDeleteRange(), op.GetResponseTxn())
	})
}

// The requests may be reordered, so the reference gets them in the order of their revisions.
func TestBatchedCrossShardWritesMatchSerialExecution(t *testing.T) {
	for name, layout := range map[string]struct{ split, other string }{
		"the hot key is in the first shard": {"m", "other"},
		"the hot key is in the last shard":  {"c", "another"},
	} {
		t.Run(name, func(t *testing.T) {
			left, right, _ := twoShards(t, layout.split)
			hot := left
			if layout.split < "hot" {
				hot = right
			}
			serial, _, _ := single(t, nil)
			rng := rand.New(rand.NewPCG(1, 1))
			revision := int64(1)
			for range 150 {
				requests, answers := make([]Request, 2+rng.IntN(12)), []<-chan answer{}
				_, release := queueForHotKey(t, hot)
				for i := range requests {
					requests[i] = randomHotRequest(rng, revision, fmt.Append(nil, layout.other, rng.IntN(4)))
					to := hot
					if requests[i].Txn != nil {
						to = left
					}
					answers = append(answers, call(to, new(requests[i])))
				}
				release()
				replay(t, serial, requests, answers)
				for shard, list := range map[*Replica]*Request{left: listReq("a", layout.split), right: listReq(layout.split, "z")} {
					want := await(t, call(serial, new(*list)))
					requireSame(t, want.Range, await(t, call(shard, list)).Range)
					revision = want.Revision
				}
			}
			for _, r := range []*Replica{left, right} {
				require.NoError(t, r.tenure.Load().pipeline.Drain(t.Context()), "all admissions are returned")
			}
		})
	}
}

// replay sends the requests that have succeeded to serial, and compares the responses.
func replay(t *testing.T, serial *Replica, requests []Request, answers []<-chan answer) {
	replies := map[*Request]*Reply{}
	for i := range requests {
		if a := <-answers[i]; a.err == nil {
			replies[&requests[i]] = a.reply
		} else {
			require.ErrorIs(t, a.err, rpctypes.ErrGRPCKeyNotFound)
		}
	}
	// A request without effects comes after the write that has its revision.
	position := func(req *Request) int64 {
		r := replies[req]
		if changedKeys(r.Put, r.Delete, r.Txn) {
			return 2 * r.Revision
		}
		return 2*r.Revision + 1
	}
	for _, req := range slices.SortedFunc(maps.Keys(replies), func(a, b *Request) int { return cmp.Compare(position(a), position(b)) }) {
		want, got := await(t, call(serial, req)), replies[req]
		requireSame(t, want.Put, got.Put)
		requireSame(t, want.Delete, got.Delete)
		requireSame(t, want.Txn, got.Txn)
	}
}

func requireSame(t *testing.T, want, got proto.Message) {
	require.True(t, proto.Equal(want, got), "want %v\ngot  %v", want, got)
}

func TestQueuedCrossShardWritesToOneKeyShareOneCommit(t *testing.T) {
	left, right, _ := twoShards(t, "m")
	before := right.applied.Load()
	var requests []*Request
	for i := range 10 {
		requests = append(requests, putKeys("hot", "x"), putReq("hot", "v"), putKeys("hot", fmt.Sprint("x", i)))
	}
	answers, release := queueForHotKey(t, left, requests...)
	release()
	for i, a := range answers {
		require.EqualValues(t, 2+i, await(t, a).Revision)
	}
	require.LessOrEqual(t, right.applied.Load()-before, uint64(3), "the writes, their decision and the removal of its record")
}

func TestCrossShardWriteIsNotBatchedWhileItsOtherKeyIsLatched(t *testing.T) {
	left, right, _ := twoShards(t, "m")
	releaseBusy, err := right.tenure.Load().Exclude(t.Context(), keyspace.UserSpan([]byte("z"), nil))
	require.NoError(t, err)
	answers, release := queueForHotKey(t, left, putKeys("hot", "x"), putKeys("hot", "z"), putKeys("hot", "y"))
	release()
	require.EqualValues(t, 2, await(t, answers[0]).Revision)
	require.EqualValues(t, 3, await(t, answers[2]).Revision)
	require.Empty(t, answers[1])
	releaseBusy()
	require.EqualValues(t, 4, await(t, answers[1]).Revision)
}

func TestWritesDoNotSeeEffectsOfFailedTransactionInSameBatch(t *testing.T) {
	left, right, seq := twoShards(t, "m")
	remove := &Request{Delete: &pb.DeleteRangeRequest{Key: []byte("hot")}}
	answers, release := queueForHotKey(t, left, putKeys("hot", "x"), remove, new(*remove))
	seq.set(func() { seq.mu.held = make(chan struct{}) })
	release()
	tenure := right.tenure.Load()
	until(t, "the chain requests its revisions", func() bool { return tenure.pipeline.Backlog().Batches == 1 })
	tenure.End()
	require.ErrorAs(t, (<-answers[0]).err, new(*WrongRangeError))
	seq.set(func() { close(seq.mu.held); seq.mu.held = nil })
	for _, a := range answers[1:] {
		require.Zero(t, await(t, a).Delete.Deleted)
	}
}

func TestPutSucceedsWhileTransactionsOnItsKeyFailForLackOfQuorum(t *testing.T) {
	left, right, _ := twoShards(t, "m")
	right.cfg.Txns.(*storyHosts).withoutQuorum.Store(right.Shard())
	answers, release := queueForHotKey(t, left, putKeys("hot", "x"), putReq("hot", "v"), putKeys("hot", "y"))
	release()
	require.ErrorAs(t, (<-answers[0]).err, new(*WrongRangeError))
	require.EqualValues(t, 2, await(t, answers[1]).Revision)
	require.ErrorAs(t, (<-answers[2]).err, new(*WrongRangeError))
}
