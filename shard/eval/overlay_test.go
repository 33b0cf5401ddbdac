package eval

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// model is a Reader that applies writes to a map.
type model map[string]*mvccpb.KeyValue

func (m model) apply(revision int64, effects []mvcc.Effect) {
	for _, e := range effects {
		m[string(e.Key)] = &mvccpb.KeyValue{
			Key: e.Key, Value: e.Value, CreateRevision: cmp.Or(e.Create, revision), ModRevision: revision, Version: e.Version, Lease: e.Lease,
		}
		if e.Tombstone {
			delete(m, string(e.Key))
		}
	}
}

func (m model) Head(key []byte) (mvcc.Head, error) {
	kv := m[string(key)]
	return mvcc.Head{Exists: kv != nil, Create: kv.GetCreateRevision(), Mod: kv.GetModRevision(), Version: kv.GetVersion(), Lease: kv.GetLease()}, nil
}

func (m model) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	return proto.CloneOf(m[string(key)]), nil
}

func (m model) keys(span keyspace.Span) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(key string) bool { return !span.Contains([]byte(key)) })
}

func (m model) Range(_ context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	keys := m.keys(span)
	if o.Desc {
		slices.Reverse(keys)
	}
	for i, key := range keys {
		kv := proto.CloneOf(m[key])
		if o.KeysOnly {
			kv.Value = nil
		}
		if !fn(kv) || int64(i+1) == o.Limit {
			break
		}
	}
	return nil
}

func (m model) Count(_ context.Context, span keyspace.Span, _ int64) (int64, error) {
	return int64(len(m.keys(span))), nil
}

func oneOf[T any](t *rapid.T, label string, values ...T) T {
	return rapid.SampledFrom(values).Draw(t, label)
}

func drawKey(t *rapid.T) []byte { return []byte(oneOf(t, "key", "a", "b", "c", "d", "e")) }
func drawEnd(t *rapid.T) []byte { return []byte(oneOf(t, "end", "\x00", "", "c", "e")) }

func drawEffects(t *rapid.T) (effects []mvcc.Effect) {
	for range oneOf(t, "effects", 1, 2, 4) {
		effects = append(effects, mvcc.Effect{
			Key: keyspace.User(drawKey(t)), Tombstone: oneOf(t, "deleted", false, false, true), Value: drawKey(t),
			Create: oneOf[int64](t, "create", 0, 1), Version: oneOf[int64](t, "version", 1, 2), Lease: oneOf[int64](t, "lease", 0, 7),
		})
	}
	return effects
}

// baseRevision is the last revision in the result of drawBase.
const baseRevision = 3

func drawBase(t *rapid.T) model {
	base := model{}
	for i := range int64(baseRevision) {
		base.apply(i+1, drawEffects(t))
	}
	return base
}

func TestReaderMatchesModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base, writes, changed := drawBase(t), &OverlayWrites{}, model{}
		want := maps.Clone(base)
		// The base already has this many of the writes.
		applied := rapid.Int64Range(0, 4).Draw(t, "applied")
		for i := range rapid.Int64Range(0, 4).Draw(t, "writes") {
			revision, effects := baseRevision+1+i, drawEffects(t)
			repeats := slices.ContainsFunc(effects, func(e mvcc.Effect) bool { return changed[string(e.Key)] != nil })
			require.Equal(t, repeats, writes.Add(revision, effects))
			for _, e := range effects {
				changed[string(e.Key)] = &mvccpb.KeyValue{}
			}
			want.apply(revision, effects)
			if i < applied {
				base.apply(revision, effects)
			}
		}
		for range 10 {
			span, stopAfter := keyspace.UserSpan(drawKey(t), drawEnd(t)), oneOf(t, "stop after", 9, 1, 2)
			o := mvcc.RangeOptions{
				Limit: oneOf[int64](t, "limit", 0, 1, 2, math.MaxInt64), Desc: oneOf(t, "desc", false, true), KeysOnly: oneOf(t, "keys only", false, true),
			}
			read := func(r Reader) []any {
				var listed []string
				require.NoError(t, r.Range(t.Context(), span, o, func(kv *mvccpb.KeyValue) bool {
					listed = append(listed, kv.String())
					return len(listed) < stopAfter
				}))
				count, err := r.Count(t.Context(), span, 0)
				require.NoError(t, err)
				head, err := r.Head(span.Start)
				require.NoError(t, err)
				kv, err := r.Get(span.Start, 0)
				require.NoError(t, err)
				return []any{listed, count, head, kv.String()}
			}
			require.Equal(t, read(want), read(OverlayReader{Writes: writes, Base: base}))
			require.Equal(t, len(changed.keys(span)) > 0, writes.Overlaps(span))
		}
	})
}

// drawTxn returns a transaction whose compares and filters refer to revisions around baseRevision.
func drawTxn(t *rapid.T) *pb.TxnRequest {
	revision := func() int64 { return baseRevision + oneOf[int64](t, "revision", 0, 1, -1, 2, -baseRevision) }
	compare := oneOf(t, "compare",
		&pb.Compare{Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision()}},
		&pb.Compare{Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision()}})
	compare.Key, compare.RangeEnd, compare.Result = drawKey(t), drawEnd(t), oneOf[pb.Compare_CompareResult](t, "result", 0, 1, 2, 3)
	r := &pb.RangeRequest{
		Key: drawKey(t), RangeEnd: drawEnd(t), Limit: oneOf[int64](t, "limit", 0, 1),
		SortTarget: oneOf(t, "sort", pb.RangeRequest_KEY, pb.RangeRequest_CREATE, pb.RangeRequest_MOD),
		SortOrder:  oneOf(t, "order", pb.RangeRequest_ASCEND, pb.RangeRequest_DESCEND),
	}
	*oneOf(t, "filter", &r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision) = revision()
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: drawKey(t), PrevKv: true}}}
	remove := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
		RequestDeleteRange: &pb.DeleteRangeRequest{Key: drawKey(t), RangeEnd: drawEnd(t), PrevKv: true},
	}}
	branches := [][]*pb.RequestOp{{put, read}, {put}, {read, remove}, {put, remove}}
	txn := &pb.TxnRequest{Compare: []*pb.Compare{compare}, Success: oneOf(t, "success", branches...), Failure: oneOf(t, "failure", branches...)}
	return oneOf(t, "nested", txn, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: txn}}}})
}

func TestPlaceholdersGiveSameResultsAsRealRevisions(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		base, writes := drawBase(t), &OverlayWrites{}
		serial, assigned := maps.Clone(base), AssignedRevisions{First: baseRevision + oneOf[int64](t, "gap", 1, 2)}
		var wants, gots []*Result
		for range 20 {
			txn := drawTxn(t)
			if RevisionBound(txn) > baseRevision {
				continue
			}
			want, err := Txn(t.Context(), serial, txn, Bounds{})
			require.NoError(t, err)
			got, err := Txn(t.Context(), OverlayReader{Writes: writes, Base: base}, txn, Bounds{})
			require.NoError(t, err)
			wants, gots = append(wants, want), append(gots, got)
			if len(want.Effects) > 0 {
				serial.apply(assigned.First+int64(assigned.Count), want.Effects)
				writes.Add(ProvisionalRevision(assigned.Count), got.Effects)
				assigned.Count++
			}
		}
		for i, got := range gots {
			assigned.ResolveEffects(got.Effects)
			assigned.ResolveResponse(got)
			require.Equal(t, wants[i].Effects, got.Effects)
			require.Equal(t, wants[i].Txn.String(), got.Txn.String())
		}
	})
}
