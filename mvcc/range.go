package mvcc

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// RangeOptions selects the revision, size and order of a Range.
type RangeOptions struct {
	// Rev is the revision to read at; 0 is the newest.
	Rev int64
	// Limit is the maximum number of keys to return. 0 means no limit.
	Limit int64
	// KeysOnly leaves the values out.
	KeysOnly bool
	// Desc returns the keys in descending order.
	Desc bool
	// Borrow lets Range reuse each KeyValue and its bytes as soon as the callback has returned.
	Borrow bool
}

// Range calls fn with the live keys of span, in key order, until fn returns false. Keys are
// encoded. Unless o.Borrow is set, fn may retain the KeyValues, but several of them may share one
// allocation.
func (sn *Snapshot) Range(ctx context.Context, span keyspace.Span, o RangeOptions, fn func(*mvccpb.KeyValue) (more bool)) error {
	var slab kvSlab
	if o.Limit > 0 {
		slab.expect = int(min(o.Limit, maxSlabKeys))
	}
	add := slab.add
	if o.Borrow {
		kv := &mvccpb.KeyValue{}
		add = func(key, value []byte) *mvccpb.KeyValue {
			kv.Key, kv.Value = key, value
			return kv
		}
	}
	left := o.Limit
	visit := func(key []byte, mod int64, row []byte) (bool, error) {
		v, ok := decodeVersion(row, mod)
		if !ok {
			return false, corruptVersion(key, mod)
		}
		if v.tombstone {
			return true, nil
		}
		if o.KeysOnly {
			v.value = nil
		}
		kv := add(key, v.value)
		kv.CreateRevision, kv.ModRevision = v.create, mod
		kv.Version, kv.Lease = v.version, v.lease
		if !fn(kv) {
			return false, nil
		}
		left--
		return left != 0, nil
	}
	if o.Desc {
		return sn.walkLive(ctx, span, o.Rev, true, o.KeysOnly, visit)
	}
	return sn.list(ctx, span, o.Rev, o.KeysOnly, visit)
}

// Limits on the size of one slab allocation.
const (
	minSlabKeys  = 4
	maxSlabKeys  = 256
	minSlabBytes = 1 << 10
	maxSlabBytes = 64 << 10
)

// kvSlab allocates a response's KeyValues in chunks, which get larger as the response grows.
type kvSlab struct {
	kvs    []mvccpb.KeyValue
	bytes  []byte
	expect int
	given  int
}

// add returns a KeyValue with a copy of key and value.
func (s *kvSlab) add(key, value []byte) *mvccpb.KeyValue {
	if len(s.kvs) == 0 {
		n := min(max(minSlabKeys, s.given, s.expect-s.given), maxSlabKeys)
		s.kvs = make([]mvccpb.KeyValue, n)
	}
	kv := &s.kvs[0]
	s.kvs = s.kvs[1:]
	s.given++
	kv.Key, kv.Value = s.copy(key), nil
	if len(value) > 0 {
		kv.Value = s.copy(value)
	}
	return kv
}

func (s *kvSlab) copy(b []byte) []byte {
	n := len(b)
	if n > maxSlabBytes/4 {
		return append(make([]byte, 0, n), b...)
	}
	if len(s.bytes) < n {
		s.bytes = make([]byte, min(max(minSlabBytes, 2*n*max(s.given, 1)), maxSlabBytes))
	}
	c := s.bytes[:n:n]
	s.bytes = s.bytes[n:]
	copy(c, b)
	return c
}
