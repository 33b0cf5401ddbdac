package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Salvage creates in dir the initial store of the new shard order.Into, from a stopped replica of
// an old shard. scratch holds a copy of that replica's store. Salvage first applies the entries
// that log yields, committed or not, and then the order's decisions and its revert. If dir is
// empty, it only reports what it would revert.
//
// The new range must be within the old shard's range at the end of the log, or within the range of
// its unfinished split.
func Salvage(ctx context.Context, engine *mvcc.Engine, scratch string, log func(applied uint64, fn func(multiraft.Entry) error) error,
	order *kvdpb.ShardRebuild, dir string,
) (_ *kvdpb.Revert, err error) {
	// No claim in the log matches this identity, so the replica never becomes the owner and needs
	// neither Raft, a sequencer nor workers.
	const none = math.MaxUint64
	r, err := New(Config{
		Member: none, Incarnation: none, Shard: order.Shard, Replica: none, Joined: true, Engine: engine, Dir: scratch,
		Raft: struct{ Raft }{}, Sequencer: struct{ ownership.Sequencer }{}, Workers: &Workers{},
	})
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	applied, err := r.Open(nil)
	if err != nil {
		return nil, err
	}
	if err := log(applied, func(e multiraft.Entry) error { return cmp.Or(ctx.Err(), r.Apply([]multiraft.Entry{e})) }); err != nil {
		return nil, err
	}
	state, span := &r.fsm.State, shardstate.SpanOf(order.Into)
	if !state.Span.ContainsSpan(span) && (state.Pending == nil || !shardstate.SpanOf(state.Pending).ContainsSpan(span)) {
		return nil, fmt.Errorf("shard %d has the keys %s at the end of its log, not %s", order.Shard, state.Span, span)
	}
	for _, d := range order.Decisions {
		batch := r.Store().NewBatch()
		err := r.fsm.applyTransactions(batch, &kvdpb.ShardTransactions{Decisions: []*kvdpb.TxnDecision{d}}, r.applied.Load())
		batch.Close()
		if err != nil {
			return nil, err
		}
	}
	reverted, effects, err := planRevert(ctx, r.Store(), span, order.Revert)
	switch {
	case err != nil || dir == "":
		return reverted, err
	case reverted.Compacted:
		return nil, errors.New("the history that the revert needs is compacted")
	}
	subs := make([]int64, len(effects))
	for i := range subs {
		subs[i] = int64(order.Into.Shard)<<32 + int64(i) // all new shards revert at the same revision
	}
	batch := r.Store().NewBatch()
	batch.PutRevision(order.Revision, effects, subs)
	if err := batch.Commit(); err != nil {
		return nil, err
	}
	records, revision, err := state.Successor(r.Store(), order.Into, order.Revision)
	if err != nil {
		return nil, err
	}
	if err := engine.Seed(dir, r.Store(), span, revision, records); err != nil {
		return nil, err
	}
	return reverted, engine.Forget(dir)
}

// MaxListedBytes limits the keys that a kvdpb.Revert of a recovery lists.
const MaxListedBytes = 64 << 10

// planRevert returns the effects that give each key in span the value and lease that it had before
// its first change at one of the given revisions.
func planRevert(
	ctx context.Context, store *mvcc.Store, span keyspace.Span, revisions []*kvdpb.RevisionSpan,
) (result *kvdpb.Revert, effects []mvcc.Effect, _ error) {
	sn := store.NewSnapshot()
	defer sn.Close()
	result = &kvdpb.Revert{}
	if len(revisions) == 0 || sn.LastRevision() < revisions[0].First {
		return result, nil, sn.Err()
	}
	if sn.CompactRevision() >= revisions[0].First {
		return &kvdpb.Revert{Compacted: true}, nil, nil
	}
	firstChange := map[string]int64{}
	_, err := sn.Events(ctx, span, revisions[0].First, math.MaxInt64, 0, func(rev, _ int64, kv *mvccpb.KeyValue, _ bool) bool {
		if first := firstChange[string(kv.Key)]; crossshard.Contains(revisions, rev) {
			firstChange[string(kv.Key)] = cmp.Or(first, rev)
		} else if first != 0 {
			result.Overwritten = slices.Clone(kv.Key)
		}
		return true
	})
	if err != nil {
		return nil, nil, err
	}
	var keys [][]byte
	for _, key := range slices.Sorted(maps.Keys(firstChange)) {
		before, err := sn.Get([]byte(key), max(firstChange[key]-1, 1))
		now, errNow := sn.Get([]byte(key), 0)
		if err := cmp.Or(err, errNow, ctx.Err()); err != nil {
			return nil, nil, err
		}
		if before == nil && now == nil {
			continue
		}
		e := mvcc.Effect{Key: []byte(key), Tombstone: before == nil}
		if before != nil {
			e.Value, e.Lease, e.Create, e.Version = before.Value, before.Lease, now.GetCreateRevision(), now.GetVersion()+1
		}
		if now.GetLease() != e.Lease {
			e.Detach = now.GetLease()
		}
		effects, keys = append(effects, e), append(keys, e.Key)
	}
	result.Count = uint64(len(keys))
	crossshard.AddKeys(result, MaxListedBytes, keys...)
	return result, effects, nil
}
