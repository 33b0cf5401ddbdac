package coordinator

import (
	"bytes"
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/eval"
)

// reader shows a transaction its keys, as the group's earlier transactions have left them.
type reader struct {
	eval.OverlayReader
	before ownerKeys
}

var _ eval.Attacher = (*reader)(nil)

func newReader(g *group, x *txn) *reader {
	var stored storedKeys
	for i := range x.parts {
		stored = append(stored, x.parts[i].reply().GetValues()...)
	}
	// A key may have been read several times. Keep a copy that has the value.
	slices.SortFunc(stored, func(a, b *kvdpb.PartValue) int {
		if order := bytes.Compare(a.Key, b.Key); order != 0 {
			return order
		}
		return len(b.Value) - len(a.Value)
	})
	stored = slices.CompactFunc(stored, func(a, b *kvdpb.PartValue) bool { return bytes.Equal(a.Key, b.Key) })
	r := &reader{before: ownerKeys{g: g, x: x, stored: stored}}
	r.Writes, r.Base = &g.changes, &r.before
	return r
}

// Attachable implements eval.Attacher. The owners have confirmed all leases that a part lists.
func (r *reader) Attachable(lease int64, key []byte) bool {
	_, found := slices.BinarySearch(r.before.x.partOf(key).leases, lease)
	return found
}

// storedKeys is an eval.Reader for keys that an owner has sent, sorted by key.
type storedKeys []*kvdpb.PartValue

func (s storedKeys) search(key []byte) (int, bool) {
	return slices.BinarySearchFunc(s, key, func(v *kvdpb.PartValue, key []byte) int { return bytes.Compare(v.Key, key) })
}

func (s storedKeys) within(span keyspace.Span) storedKeys {
	from, _ := s.search(span.Start)
	to, _ := s.search(span.End)
	return s[from:max(from, to)]
}

func (s storedKeys) Head(key []byte) (mvcc.Head, error) {
	i, found := s.search(key)
	if !found {
		return mvcc.Head{}, nil
	}
	return mvcc.Head{Exists: true, Create: s[i].Create, Mod: s[i].Mod, Version: s[i].Version, Lease: s[i].Lease}, nil
}

func (s storedKeys) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	if i, found := s.search(key); found {
		return keyValue(s[i], false), nil
	}
	return nil, nil
}

func (s storedKeys) Range(_ context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	values, left := slices.All(s.within(span)), o.Limit
	if o.Desc {
		values = slices.Backward(s.within(span))
	}
	for _, v := range values {
		if left--; !fn(keyValue(v, o.KeysOnly)) || left == 0 {
			break
		}
	}
	return nil
}

func (s storedKeys) Count(_ context.Context, span keyspace.Span, _ int64) (int64, error) {
	return int64(len(s.within(span))), nil
}

func keyValue(v *kvdpb.PartValue, keysOnly bool) *mvccpb.KeyValue {
	kv := &mvccpb.KeyValue{Key: v.Key, CreateRevision: v.Create, ModRevision: v.Mod, Version: v.Version, Lease: v.Lease}
	if !keysOnly {
		kv.Value = v.Value
	}
	return kv
}
