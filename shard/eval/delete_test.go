package eval

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// twoShards plans bulk deletes as if a second shard began at "e".
type twoShards struct{ *history }

func (h twoShards) PlanBulkDelete(ctx context.Context, span keyspace.Span) (effects []mvcc.Effect, _ error) {
	cut := keyspace.User([]byte("e"))
	for _, shard := range []keyspace.Span{{Start: keyspace.Min(), End: cut}, {Start: cut, End: keyspace.Max()}} {
		piece := span.Intersect(shard)
		if n, _ := h.Count(ctx, piece, 0); n > 0 {
			effects = append(effects, mvcc.Effect{Key: piece.Start, Tombstone: true, Bulk: &mvcc.BulkDelete{End: piece.End, Count: n}})
		}
	}
	return effects, nil
}

func (h twoShards) expand(effects []mvcc.Effect) (all []mvcc.Effect) {
	for _, e := range effects {
		if e.Bulk == nil {
			all = append(all, e)
			continue
		}
		_ = h.Range(context.Background(), e.BulkSpan(), mvcc.RangeOptions{}, func(kv *mvccpb.KeyValue) bool {
			all = append(all, mvcc.Effect{Key: kv.Key, Tombstone: true})
			return true
		})
	}
	return all
}

// A transaction's response and its effects, with bulk deletes expanded, do not depend on the point
// at which it switches from single-key deletes to bulk deletes.
func TestBulkDeleteMatchesKeyByKeyDelete(t *testing.T) {
	keys := []string{"a", "b", "c", "d", "e", "f", "g", "h", "i", "j"}
	key, end := rapid.SampledFrom(keys), rapid.SampledFrom(append([]string{"", "\x00", "\x00"}, keys...))
	op := rapid.Custom(func(t *rapid.T) *pb.RequestOp {
		k, flag := []byte(key.Draw(t, "key")), rapid.Bool().Draw(t, "flag")
		switch rapid.IntRange(0, 4).Draw(t, "kind") {
		case 0:
			return opPut(&pb.PutRequest{Key: k, Value: []byte("new"), PrevKv: flag})
		case 1, 2:
			return opDelete(&pb.DeleteRangeRequest{Key: k, RangeEnd: []byte(end.Draw(t, "end")), PrevKv: flag})
		}
		return opRange(&pb.RangeRequest{Key: k, RangeEnd: []byte(end.Draw(t, "end")), CountOnly: flag,
			Limit: rapid.Int64Range(0, 3).Draw(t, "limit"), SortOrder: pb.RangeRequest_SortOrder(rapid.Int32Range(0, 2).Draw(t, "order"))})
	})
	bulks := 0
	rapid.Check(t, func(t *rapid.T) {
		h := twoShards{newHistory()}
		for _, k := range keys {
			if rapid.IntRange(0, 3).Draw(t, "absent") < 3 {
				h.apply([]mvcc.Effect{{Key: keyspace.User([]byte(k)), Value: []byte(k), Version: 1}})
			}
		}
		req := &pb.TxnRequest{Success: rapid.SliceOfN(op, 3, 10).Draw(t, "ops")}
		want, wantErr := Txn(context.Background(), h.history, req, Bounds{})
		ev := evaluation{Reader: h, res: &Result{}, namedLeft: rapid.Int64Range(0, 2).Draw(t, "named") * mvcc.BulkDeleteSize(nil)}
		got, err := ev.txn(req)
		require.Equal(t, wantErr, err)
		if err != nil {
			return
		}
		bulks += len(ev.index.bulks)
		require.Equal(t, want.Effects, h.expand(got.Effects))
		want.Finish(100)
		got.Finish(100)
		require.True(t, proto.Equal(want.Txn, got.Txn), "want %v\ngot %v", want.Txn, got.Txn)
	})
	require.Positive(t, bulks)
}

// All keys of a response count toward one budget, however they are spread over its operations.
func TestWholeResponseCountsTowardMemoryBudget(t *testing.T) {
	h, value := newHistory(), make([]byte, 10<<10)
	var gets, puts, deletes, firsts []*pb.RequestOp
	for i := range byte(40) {
		key := []byte{'k', i}
		h.apply([]mvcc.Effect{{Key: keyspace.User(key), Value: value, Version: 1}})
		gets = append(gets, opRange(&pb.RangeRequest{Key: key}))
		puts = append(puts, opPut(&pb.PutRequest{Key: key, PrevKv: true}))
		deletes = append(deletes, opDelete(&pb.DeleteRangeRequest{Key: key, PrevKv: true}))
	}
	few := opRange(&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte{'k', 3}})
	all := opDelete(&pb.DeleteRangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true})
	run := func(ops []*pb.RequestOp) error {
		_, err := Txn(memlimit.With(t.Context(), &memlimit.Limit{Bytes: 300 << 10, Err: errOverBudget}), h, &pb.TxnRequest{Success: ops}, Bounds{})
		return err
	}
	for i, ops := range [][]*pb.RequestOp{gets, puts, deletes, slices.Repeat([]*pb.RequestOp{few}, 20), {all}} {
		require.ErrorIs(t, run(ops), errOverBudget, "case %d", i)
	}
	for range 10 {
		firsts = append(firsts, opRange(&pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte{'k', 15}, Limit: 1, SortTarget: pb.RangeRequest_MOD}))
	}
	require.NoError(t, run(firsts), "keys that the limit drops do not add up")
}

// Keys that a request reads but does not return are reported to the memory budget as skipped, and
// can make the request fail.
func TestKeysReadButNotReturnedCountTowardReadLimit(t *testing.T) {
	h := newHistory()
	for i := range byte(40) {
		h.apply([]mvcc.Effect{{Key: keyspace.User([]byte{'k', i}), Value: make([]byte, 10<<10), Version: 1}})
	}
	from, to := []byte("k"), []byte("l")
	for _, txn := range []*pb.TxnRequest{
		{Success: []*pb.RequestOp{opRange(&pb.RangeRequest{Key: from, RangeEnd: to, MinModRevision: 1000})}},
		{Compare: []*pb.Compare{{Key: from, RangeEnd: to, Target: pb.Compare_VALUE, Result: pb.Compare_NOT_EQUAL}}},
	} {
		share := memlimit.New(64 << 20).Share()
		counter := &skipCounter{Taker: share.NewReservation(), max: 1 << 30}
		_, err := Txn(memlimit.With(t.Context(), counter), h, txn, Bounds{})
		require.NoError(t, err)
		require.Greater(t, counter.skipped, int64(300<<10))
		require.Zero(t, share.Stats().Bytes, "skipped keys hold no memory")

		_, err = Txn(memlimit.With(t.Context(), &skipCounter{Taker: share.NewReservation(), max: 100 << 10}), h, txn, Bounds{})
		require.ErrorIs(t, err, errOverBudget)
	}
}

// skipCounter ends a read that skips more than max bytes.
type skipCounter struct {
	memlimit.Taker
	skipped, max int64
}

func (c *skipCounter) Take(s memlimit.Size) error {
	if c.skipped += s.Skipped; c.skipped > c.max {
		return errOverBudget
	}
	return c.Taker.Take(s)
}

var errOverBudget = errors.New("over budget")
