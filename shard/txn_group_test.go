package shard

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// shardSet is a cluster in virtual time. shards has the first owner of each shard.
type shardSet struct {
	*storyHosts
	t      *testing.T
	seq    *fakeSequencer
	shards []*Replica
}

// startShards starts shards that meet at the given keys, and spreads their owners over the members.
func startShards(t *testing.T, members int, splits ...string) *shardSet {
	c := &shardSet{t: t, seq: newFakeSequencer()}
	c.storyHosts = newStoryHosts(t, c.seq, members)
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
		for range members {
			c.add(g.addNode(c.seq, func(cfg *Config) {
				cfg.Shard, cfg.Descriptor = desc.Shard, desc
				c.configure(cfg)
			}).replica)
		}
		elect(t, c.seq, g.nodes[i%members])
		c.shards = append(c.shards, g.leading().replica)
	}
	return c
}

func groupOf(r *Replica) *fakeGroup { return r.cfg.Raft.(*fakeNode).g }

func twoShards(t *testing.T, at string) (left, right *Replica, c *shardSet) {
	c = startShards(t, 2, at)
	return c.shards[0], c.shards[1], c
}

// call sends a request to its shard's owner, or to the first coordinator if it has several shards.
func (c *shardSet) call(req *Request) <-chan answer {
	w := write{holder: holder{req: req}}
	w.prepare()
	keys := latch.Hull(w.spans)
	if r := c.ownerOf(keys.Start); r != nil && r.view.Load().Span.ContainsSpan(keys) {
		return call(r, req)
	}
	return c.members[0].submit(req)
}

// queueBehind latches a key until release is called, and sends the requests one after the other.
func (c *shardSet) queueBehind(key string, requests ...*Request) (answers []<-chan answer, release func()) {
	span := keyspace.UserSpan([]byte(key), nil)
	release, err := c.ownerOf(span.Start).tenure.Load().Exclude(c.t.Context(), span)
	require.NoError(c.t, err)
	return c.callAll(requests), release
}

// queueBehindTxn is like queueBehind, but a large transaction holds the latch. Unlike a write, it
// may do so for long in a healthy shard.
func (c *shardSet) queueBehindTxn(key string, requests ...*Request) (answers []<-chan answer, release func()) {
	step := func(m *kvdpb.PartRequest) {
		m.Txn = []byte(key)
		_, err := c.step(c.t.Context(), keyspace.User(m.Txn), m)
		require.NoError(c.t, err)
	}
	step(&kvdpb.PartRequest{Step: &kvdpb.PartRequest_Latch{Latch: &kvdpb.PartLatch{Spans: []*kvdpb.KeySpan{keySpan([]byte(key), true)}}}})
	return c.callAll(requests), func() { step(&kvdpb.PartRequest{Step: &kvdpb.PartRequest_Release{}}) }
}

func (c *shardSet) callAll(requests []*Request) (answers []<-chan answer) {
	for _, req := range requests {
		answers = append(answers, c.call(req))
		synctest.Wait()
	}
	return answers
}

// awaitSettled lets all timeouts pass, and checks that no part and no record is left.
func (c *shardSet) awaitSettled() {
	<-time.After(waitTimeout)
	for _, r := range c.replicas {
		var x shardstate.TxnTable
		require.NoError(c.t, x.Load(r.Store()))
		require.Empty(c.t, x.Prepared)
		require.Empty(c.t, x.Records)
	}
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
			synctest.Test(t, func(t *testing.T) {
				left, right, c := twoShards(t, layout.split)
				serial, _, _ := single(t, nil)
				rng := rand.New(rand.NewPCG(1, 1))
				revision := int64(1)
				for range 150 {
					requests, answers := make([]Request, 2+rng.IntN(12)), []<-chan answer{}
					_, release := c.queueBehind("hot")
					for i := range requests {
						requests[i] = randomHotRequest(rng, revision, fmt.Append(nil, layout.other, rng.IntN(4)))
						answers = append(answers, c.call(new(requests[i])))
					}
					release()
					replay(t, serial, requests, answers)
					for shard, list := range map[*Replica]*Request{left: listReq("a", layout.split), right: listReq(layout.split, "z")} {
						want := await(t, call(serial, new(*list)))
						requireSame(t, want.Range, await(t, call(shard, list)).Range)
						revision = want.Revision
					}
				}
				requireNothingWaits(t, left, right)
			})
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
	synctest.Test(t, func(t *testing.T) {
		_, right, c := twoShards(t, "m")
		before := right.applied.Load()
		var requests []*Request
		for i := range 10 {
			requests = append(requests, putKeys("hot", "x"), putKeys("hot", fmt.Sprint("x", i)))
		}
		answers, release := c.queueBehind("hot", requests...)
		release()
		for i, a := range answers {
			require.EqualValues(t, 2+i, await(t, a).Revision)
		}
		require.EqualValues(t, 2, right.applied.Load()-before, "one entry for the first write, and one for the others")
	})
}

func TestCrossShardWriteIsNotBatchedWhileItsOtherKeyIsLatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, c := twoShards(t, "m")
		_, releaseBusy := c.queueBehindTxn("z")
		answers, release := c.queueBehind("hot", putKeys("hot", "x"), putKeys("hot", "z"), putKeys("hot", "y"))
		release()
		require.EqualValues(t, 2, await(t, answers[0]).Revision)
		require.EqualValues(t, 3, await(t, answers[2]).Revision)
		require.Empty(t, answers[1])
		releaseBusy()
		require.EqualValues(t, 4, await(t, answers[1]).Revision)
	})
}

func TestWritesDoNotSeeEffectsOfAbortedGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, right, c := twoShards(t, "m")
		remove := &Request{Delete: &pb.DeleteRangeRequest{Key: []byte("hot")}}
		answers, release := c.queueBehind("hot", putKeys("hot", "x"), remove, new(*remove))
		c.seq.set(func() { c.seq.mu.held = make(chan struct{}) })
		release()
		synctest.Wait()
		right.tenure.Load().End()
		c.seq.set(func() { close(c.seq.mu.held); c.seq.mu.held = nil })
		require.ErrorIs(t, (<-answers[0]).err, coordinator.ErrRetry)
		for _, a := range answers[1:] {
			require.Zero(t, await(t, a).Delete.Deleted)
		}
	})
}

func TestPutSucceedsWhileTransactionsOnItsKeyFailForLackOfQuorum(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, right, c := twoShards(t, "m")
		c.withoutQuorum.Store(right.Shard())
		answers, release := c.queueBehind("hot", putKeys("hot", "x"), withTimeout(t, time.Millisecond, putReq("hot", "v")), putKeys("hot", "y"))
		release()
		require.ErrorIs(t, (<-answers[0]).err, coordinator.ErrRetry)
		require.EqualValues(t, 2, await(t, answers[1]).Revision)
		require.ErrorIs(t, (<-answers[2]).err, coordinator.ErrRetry)
	})
}
