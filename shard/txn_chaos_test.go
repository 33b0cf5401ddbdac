package shard

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/coordinator"
)

// groupOp is a finished request of a client. A write puts a unique value into all its keys. seen
// has the values that the keys had before the write, or those that a read has returned.
type groupOp struct {
	keys, seen []string
	value      string
	revision   int64
	err        error
}

// Three coordinators, plain writes and reads compete for a few keys. Meanwhile messages are lost or
// late, and shards lose their owners and uncommitted entries.
func TestGroupsAreAtomicAndLinearizableUnderRandomFaults(t *testing.T) {
	seed := testutil.NewSeed(t)
	synctest.Test(t, func(t *testing.T) {
		c := startShards(t, 3, "3", "6")
		c.setIntercept(unreliableNetwork(rand.New(rand.NewPCG(seed, 0))))
		var mu sync.Mutex
		var ops []groupOp
		var finished int64
		var running atomic.Int32
		for client := range uint64(12) {
			rng := rand.New(rand.NewPCG(seed, 2+client))
			running.Add(1)
			go func() {
				defer running.Add(-1)
				for i := range 60 {
					<-time.After(time.Duration(rng.IntN(20)) * time.Millisecond)
					mu.Lock()
					began := finished
					mu.Unlock()
					op := c.randomOp(rng, fmt.Sprint(client, "-", i))
					assert.True(t, op.err != nil || op.revision >= began, "%+v after revision %d", op, began)
					mu.Lock()
					ops, finished = append(ops, op), max(finished, op.revision)
					mu.Unlock()
				}
			}()
		}
		for rng := rand.New(rand.NewPCG(seed, 1)); running.Load() > 0; {
			c.disturb(rng)
		}
		c.awaitSettled()
		c.checkHistory(ops)
	})
}

// unreliableNetwork delays the messages between members, and loses some of them or their responses.
func unreliableNetwork(rng *rand.Rand) func(message) {
	var mu sync.Mutex
	return func(m message) {
		mu.Lock()
		fault, delay := rng.IntN(150), time.Duration(rng.IntN(4000))
		mu.Unlock()
		switch {
		case m.req.Session == nil:
			m.deliver()
		case fault == 0:
			m.fail()
		case fault == 1:
			m.fail()
			m.deliver()
		case fault == 2:
			m.fail()
			time.AfterFunc(delay*time.Millisecond, m.deliver)
		default:
			time.AfterFunc(delay*time.Microsecond, m.deliver)
		}
	}
}

// disturb delays a shard's commits, and may then elect a leader with or without those entries.
func (c *shardSet) disturb(rng *rand.Rand) {
	<-time.After(time.Duration(rng.IntN(600)) * time.Millisecond)
	g := groupOf(c.shards[rng.IntN(len(c.shards))])
	g.do(func() { g.mu.hold = true })
	<-time.After(time.Duration(rng.IntN(50)) * time.Millisecond)
	next := g.leading()
	if rng.IntN(2) == 0 {
		next = g.nodes[rng.IntN(len(g.nodes))]
		g.lead(nil)
		synctest.Wait()
		if rng.IntN(2) == 0 {
			g.truncate()
		}
	}
	g.commitAll()
	elect(c.t, c.seq, next)
}

func (c *shardSet) randomOp(rng *rand.Rand, value string) groupOp {
	op := groupOp{keys: someOf(rng, 1+rng.IntN(3), 8)}
	if rng.IntN(4) > 0 {
		op.value = value
	}
	req := withTimeout(c.t, waitTimeout, &Request{Txn: &pb.TxnRequest{}})
	for _, key := range op.keys {
		req.Txn.Success = append(req.Txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: getReq(key).Range}})
		if op.value != "" {
			req.Txn.Success = append(req.Txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: putReq(key, value).Put}})
		}
	}
	var a answer
	if r := c.ownerOf(keyspace.User([]byte(op.keys[0]))); r != nil && len(op.keys) == 1 {
		a = <-forward(r, req)
	} else {
		a = <-c.members[rng.IntN(len(c.members))].submit(req)
	}
	op.err = a.err
	if a.err != nil {
		return op
	}
	op.revision = a.reply.Revision
	for _, response := range a.reply.Txn.Responses {
		if r := response.GetResponseRange(); r != nil {
			op.seen = append(op.seen, string(cmp.Or(r.Kvs...).GetValue()))
		}
	}
	return op
}

// checkHistory compares the responses with the stores of the shards' owners.
func (c *shardSet) checkHistory(ops []groupOp) {
	t, written, snapshots := c.t, map[string][]int64{}, map[uint64]*mvcc.Snapshot{}
	for _, r := range c.shards {
		r = groupOf(r).leading().replica
		require.Zero(t, r.Stats().RevisionAlarms)
		requireNothingWaits(t, r)
		sn := r.Store().NewSnapshot()
		defer sn.Close()
		snapshots[r.Shard()] = sn
		_, last := r.Applied()
		_, err := sn.Events(t.Context(), keyspace.Users(), 1, last, 1<<30, func(revision, _ int64, kv *mvccpb.KeyValue, _ bool) bool {
			written[string(kv.Value)] = append(written[string(kv.Value)], revision)
			return true
		})
		require.NoError(t, err)
	}
	require.Greater(t, len(written), 100)
	for _, op := range ops {
		got, readAt := written[op.value], op.revision
		switch {
		case op.err == nil && op.value != "":
			require.Equal(t, slices.Repeat([]int64{op.revision}, len(op.keys)), got, "%+v", op)
			readAt--
		case len(got) > 0:
			require.ErrorIs(t, op.err, coordinator.ErrUnknown, "%+v was written", op)
			require.Equal(t, slices.Repeat(got[:1], len(op.keys)), got, "%+v", op)
		}
		for i, seen := range op.seen {
			key := keyspace.User([]byte(op.keys[i]))
			kv, err := snapshots[c.Lookup(key).Shard].Get(key, readAt)
			require.NoError(t, err)
			require.Equal(t, string(kv.GetValue()), seen, "%+v", op)
		}
	}
}
