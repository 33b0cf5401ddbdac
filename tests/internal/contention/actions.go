package contention

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// firstSharedLease is the start of the ID range for the leases that all clients share. It is above
// the lease IDs that package traffic uses.
const firstSharedLease = 1 << 32

func (c *client) do(ctx context.Context, a action) error {
	keys := c.keys(3)
	switch a {
	case failCompare:
		// This comparison always fails, because no key is ever written at revision 1.
		return c.send(ctx, history.Request{Txn: &pb.TxnRequest{Compare: modifiedAt(keys[0], 1), Success: c.puts(keys, 0)}})
	case swap:
		return c.swap(ctx, keys)
	case putAll:
		return c.send(ctx, history.Request{Txn: &pb.TxnRequest{Success: c.puts(c.keys(c.mix.Keys), 0)}})
	case put:
		return c.send(ctx, c.put(keys[0], 0))
	case get:
		return c.send(ctx, history.Request{Range: &pb.RangeRequest{Key: keys[0], Serializable: c.Rand.IntN(4) == 0}})
	case deleteRange:
		return c.send(ctx, history.Request{Delete: &pb.DeleteRangeRequest{Key: keys[0], RangeEnd: []byte(traffic.End)}})
	case useLease:
		return c.useLease(ctx, keys)
	case lock:
		return c.lock(ctx)
	default:
		return c.watch(ctx, string(keys[0]))
	}
}

func (c *client) send(ctx context.Context, req history.Request) error {
	_, err := c.Do(ctx, req)
	return err
}

// keys returns up to n different keys in random order.
func (c *client) keys(n int) (keys [][]byte) {
	for _, i := range c.Rand.Perm(c.mix.Keys)[:min(n, c.mix.Keys)] {
		keys = append(keys, []byte(traffic.Key(i*traffic.Keys/c.mix.Keys)))
	}
	return keys
}

func (c *client) put(key []byte, lease int64) history.Request {
	req := c.Put(key)
	req.Lease, req.Value = lease, fmt.Appendf(nil, "%-*s", c.mix.ValueBytes, req.Value)
	return history.Request{Put: req}
}

func (c *client) puts(keys [][]byte, lease int64) (ops []*pb.RequestOp) {
	for _, key := range keys {
		ops = append(ops, history.Part(c.put(key, lease)))
	}
	return ops
}

func modifiedAt(key []byte, revision int64) []*pb.Compare {
	return []*pb.Compare{{Key: key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}}
}

// swap is a compare-and-swap: it writes all the keys if the first key has not changed since the
// client last read it.
func (c *client) swap(ctx context.Context, keys [][]byte) error {
	first := string(keys[0])
	read := history.Part(history.Request{Range: &pb.RangeRequest{Key: keys[0]}})
	op, err := c.Do(ctx, history.Request{Txn: &pb.TxnRequest{
		Compare: modifiedAt(keys[0], c.modified[first]), Success: append(c.puts(keys, 0), read), Failure: []*pb.RequestOp{read},
	}})
	if err != nil {
		return err
	}
	delete(c.modified, first)
	responses := op.Response.Txn.Responses
	for _, kv := range responses[len(responses)-1].GetResponseRange().GetKvs() {
		c.modified[first] = kv.ModRevision
	}
	return nil
}

// useLease picks one of the leases that all clients share. At random, it replaces the lease with a
// new one, revokes it, renews it, or attaches keys to it.
func (c *client) useLease(ctx context.Context, keys [][]byte) error {
	recorder, leases := c.traffic.Recorder, pb.NewLeaseClient(c.conn.ActiveConnection())
	slot := &c.leases[c.Rand.IntN(len(c.leases))]
	switch id, n := slot.Load(), c.Rand.IntN(20); {
	case id == 0 || n == 0:
		id = firstSharedLease + c.leaseIDs.Add(1)
		defer slot.Store(id)
		return recorder.Grant(ctx, leases, c.ID, c.Member, id, traffic.MaxLeaseTTL)
	case n == 1:
		return recorder.Revoke(ctx, leases, c.ID, c.Member, id)
	case n < 12:
		return recorder.KeepAlive(ctx, c.conn, c.ID, c.Member, id)
	case n < 18:
		return c.send(ctx, c.put(keys[0], id))
	default:
		return c.send(ctx, history.Request{Txn: &pb.TxnRequest{Success: c.puts(keys, id)}})
	}
}

// watch watches a key from a recent revision, and cancels the watch after its first events.
func (c *client) watch(ctx context.Context, key string) error {
	next := max(1, c.traffic.Seen()-c.Rand.Int64N(50))
	for response := range c.conn.Watch(ctx, key, clientv3.WithRev(next), clientv3.WithPrevKV()) {
		for _, e := range response.Events {
			if string(e.Kv.Key) != key || e.Kv.ModRevision < next {
				c.violation = fmt.Errorf("a watch of %q that had reached revision %d received %q at revision %d", key, next, e.Kv.Key, e.Kv.ModRevision)
			}
			next = e.Kv.ModRevision + 1
		}
		if !response.IsProgressNotify() {
			return response.Err()
		}
	}
	return ctx.Err()
}
