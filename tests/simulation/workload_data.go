package simulation

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/tests/history"
	"github.com/kvd-io/kvd/tests/traffic"
)

// The clients of the workloads in this file record all their requests, so that package history can
// check every response and every watch event afterward.

// listWithoutValues sends keys-only and count-only reads, at the current revision and at past
// revisions. These reads have a special code path for large values, which Pebble keeps in blob
// files. That path reads the key's metadata from a separate record instead of loading the value.
func listWithoutValues(r *round) {
	r.repeat("lists without values", func(ctx context.Context, rng *rand.Rand, _ int) error {
		c, list := r.newClient(pick(rng, r.gateways())), allKeys()
		if rng.IntN(4) == 0 {
			list = &pb.RangeRequest{Key: c.Key()}
		}
		list.KeysOnly, list.CountOnly, list.Revision = true, rng.IntN(4) == 0, pick(rng, []int64{0, r.recentRevision(rng)})
		_, err := c.Do(ctx, history.Request{Range: list})
		return err
	})
}

// contendForHotKeys has several clients update the same few keys at once. Most compares fail.
func contendForHotKeys(r *round, via *member) {
	hot, end := r.rng.Perm(traffic.Keys)[:1+r.rng.IntN(3)], r.Now()+burstTime
	for range 3 + r.rng.IntN(4) {
		c := r.newClient(pick(r.rng, []*member{via, pick(r.rng, r.gateways())}))
		r.working.Go(func() {
			seen := r.traffic.Seen()
			for n := 0; n < 5 && r.Now() < end; n++ {
				op, err := c.Do(context.Background(), hotUpdate(c, hot, seen))
				if err != nil {
					return
				}
				seen = op.Revision()
				r.Counts["hot key updates"]++
			}
		})
	}
}

// contendForHotRange has several clients write overlapping pairs and ranges of a few adjacent keys.
func contendForHotRange(r *round, via *member) {
	const width = 6
	first, end := r.rng.IntN(traffic.Keys-width+1), r.Now()+burstTime
	for range 4 + r.rng.IntN(4) {
		c := r.newClient(pick(r.rng, []*member{via, pick(r.rng, r.gateways())}))
		r.working.Go(func() {
			for n := 0; n < 4 && r.Now() < end; n++ {
				pair := c.Rand.Perm(width)[:2]
				request := rangeWrite(c, first+slices.Min(pair), first+slices.Max(pair), r.traffic.Seen())
				if _, err := c.Do(context.Background(), request); err != nil {
					return
				}
				r.Counts["hot range updates"]++
			}
		})
	}
}

// hotUpdate returns a random put, delete or transaction on the given keys. The transaction writes
// all the keys, unless one of them was modified after the given revision.
func hotUpdate(c *traffic.Client, keys []int, revision int64) history.Request {
	switch key := []byte(traffic.Key(pick(c.Rand, keys))); c.Rand.IntN(6) {
	case 0, 1:
		return history.Request{Put: c.Put(key)}
	case 2:
		return history.Request{Delete: &pb.DeleteRangeRequest{Key: key, PrevKv: true}}
	}
	request := putAll(c, keys)
	for _, k := range keys {
		key := []byte(traffic.Key(k))
		request.Txn.Compare = append(request.Txn.Compare, &pb.Compare{
			Key: key, Target: pb.Compare_MOD, Result: pb.Compare_LESS, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision + 1},
		})
		request.Txn.Failure = append(request.Txn.Failure, history.Part(history.Request{Range: &pb.RangeRequest{Key: key}}))
	}
	return request
}

// putWithLease grants a lease, and runs transactions that attach keys in several shards to it. It
// then either lets the lease expire, or revokes it concurrently with the transactions.
func putWithLease(r *round, via *member) {
	c, recorder := r.newClient(via), r.traffic.Recorder
	id, leases := int64(c.ID)<<32, pb.NewLeaseClient(via.cli.ActiveConnection())
	r.working.Go(func() {
		_ = within(traffic.Timeout, func(ctx context.Context) error {
			return recorder.Grant(ctx, leases, c.ID, c.Member, id, 1+c.Rand.Int64N(traffic.MaxLeaseTTL))
		})
		if delay := between(c.Rand, 5*time.Millisecond, time.Second); c.Rand.IntN(3) > 0 {
			r.working.Go(func() {
				time.Sleep(delay)
				_ = within(traffic.Timeout, func(ctx context.Context) error { return recorder.Revoke(ctx, leases, c.ID, c.Member, id) })
			})
		}
		for range 3 {
			request := putAll(c, anyKeys(c.Rand))
			for _, op := range request.Txn.Success[c.Rand.IntN(2):] {
				op.GetRequestPut().Lease = id
			}
			if _, err := c.Do(context.Background(), request); err != nil {
				return
			}
			r.Counts["leased transactions"]++
		}
	})
}

// deleteInBulk creates many extra keys between the regular test keys, and deletes the range with
// one request.
func deleteInBulk(r *round, via *member) {
	c, from := r.newClient(via), r.rng.IntN(traffic.Keys)
	to := from + 1 + r.rng.IntN(traffic.Keys-from)
	fill := &pb.TxnRequest{}
	for i := range 8 + r.rng.IntN(32) {
		key := fmt.Appendf(nil, "%s/%02d", traffic.Key(from+r.rng.IntN(to-from)), i)
		fill.Success = append(fill.Success, history.Part(history.Request{Put: c.Put(key)}))
	}
	remove := history.Request{Delete: &pb.DeleteRangeRequest{
		Key: []byte(traffic.Key(from)), RangeEnd: []byte(traffic.Key(to)), PrevKv: r.rng.IntN(4) == 0,
	}}
	if r.rng.IntN(2) == 0 {
		// Put the delete in a transaction with a read of all keys, which must see the effect of the
		// delete.
		remove = history.Request{Txn: &pb.TxnRequest{Success: []*pb.RequestOp{
			history.Part(remove), history.Part(history.Request{Put: c.Put([]byte(traffic.Key(to)))}), history.Part(history.Request{Range: allKeys()}),
		}}}
	}
	r.working.Go(func() {
		_, _ = c.Do(context.Background(), history.Request{Txn: fill})
		if _, err := c.Do(context.Background(), remove); err == nil {
			r.Counts["bulk deletes"]++
		}
	})
}
