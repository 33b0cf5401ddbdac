package mvcc

import (
	"context"
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Hash returns a checksum of span's history up to rev, or up to the newest revision if rev is 0. It
// covers the state at the compaction revision and every later version, including tombstones. It
// does not depend on how far a replica's garbage collection has progressed.
//
// The hash of a span is the sum, modulo 2^32, of one number per version. That number is the folded
// 64-bit xxHash of (key length, key, modification and creation revision, version, lease, deletion,
// value), with integers as 8 little-endian bytes. A put that is deleted in the same revision counts
// as a version. A deletion that is followed by a put in the same revision does not. The hashes of
// adjacent spans therefore add up to the hash of their union, regardless of shard boundaries, if
// they have the same compaction revision.
func (sn *Snapshot) Hash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error) {
	return sn.HashFrom(ctx, span, sn.meta.compact, rev)
}

// HashFrom is like Hash, but treats the revision from as the compaction revision. from must not be
// below the snapshot's actual compaction revision.
func (sn *Snapshot) HashFrom(ctx context.Context, span keyspace.Span, from, rev int64) (uint32, error) {
	if sn.err == nil && from < sn.meta.compact {
		return 0, &CompactedError{CompactRevision: sn.meta.compact}
	}
	return sn.hash(ctx, span, rev, func(int64) int64 { return from })
}

// StateHash returns a checksum of the live keys of span at rev, or at the newest revision if rev is
// 0. Unlike Hash, it does not change when history below rev is compacted. Like Hash, it can be
// summed over adjacent spans.
func (sn *Snapshot) StateHash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error) {
	return sn.hash(ctx, span, rev, func(rev int64) int64 { return rev })
}

// hash computes the checksum of span's history up to rev, or up to the newest revision if rev is 0.
// The callback is given that end revision, and returns the revision at which the hashed history
// starts.
func (sn *Snapshot) hash(ctx context.Context, span keyspace.Span, rev int64, from func(rev int64) int64) (uint32, error) {
	if err := sn.readable(rev); err != nil {
		return 0, err
	}
	span = span.Intersect(keyspace.All())
	if span.Empty() {
		return 0, nil
	}
	if rev == 0 {
		rev = sn.meta.last
	}
	it, err := sn.rows(scanOptions(appendPrefix(nil, span.Start), appendPrefix(nil, span.End)))
	if err != nil {
		return 0, err
	}
	h := historyHash{rev: rev, compact: from(rev), digest: xxhash.New()}
	rows := 0
	for valid := it.First(); valid && err == nil; valid = it.Next() {
		if rows++; rows%checkEvery == 0 {
			if err = sn.proceed(ctx); err != nil {
				break
			}
		}
		var row []byte
		if row, err = it.ValueAndErr(); err != nil {
			err = diskError("read value", err)
			break
		}
		err = h.add(it.Key(), row)
	}
	if err == nil {
		err = diskError("scan", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return h.sum, err
}

// historyHash accumulates the hash of a span's versions, which must be added in row order.
type historyHash struct {
	rev, compact int64
	// The hash leaves out the versions that are older than the one that was current at the
	// compaction revision. base is the last key for which the scan has reached that version, so
	// further versions of this key are skipped.
	base    []byte
	hasBase bool
	digest  *xxhash.Digest
	buf     [6 * 8]byte
	sum     uint32
}

func (h *historyHash) add(rowKey, row []byte) error {
	key, mod, ok := decodeVersionKey(rowKey)
	if !ok {
		return corruptf("row key %x", rowKey)
	}
	v, ok := decodeVersion(row, mod)
	if !ok {
		return corruptVersion(key, mod)
	}
	if mod > h.rev {
		return nil
	}
	if mod <= h.compact {
		if h.hasBase && string(h.base) == string(key) {
			return nil
		}
		h.base, h.hasBase = append(h.base[:0], key...), true
		// Skip a deletion at or below the compaction revision, because garbage collection may
		// remove it.
		if v.tombstone {
			return nil
		}
	}
	h.version(key, mod, v)
	if v.ended != nil {
		put, err := v.endedPut(key, mod)
		if err != nil {
			return err
		}
		h.version(key, mod, put)
	}
	return nil
}

// StateSum returns a live version's contribution to StateHash, modulo 2^32.
func StateSum(v *Version) uint32 {
	h := historyHash{digest: xxhash.New()}
	h.version(v.Key, v.Revision, version{create: v.Create, version: v.Version, lease: v.Lease, value: v.Value})
	return h.sum
}

func (h *historyHash) version(key []byte, mod int64, v version) {
	var dead uint64
	if v.tombstone {
		dead = 1
	}
	b := h.buf[:0]
	for _, u := range [...]uint64{uint64(len(key)), uint64(mod), uint64(v.create), uint64(v.version), uint64(v.lease), dead} {
		b = binary.LittleEndian.AppendUint64(b, u)
	}
	h.digest.Reset()
	// Writing to a digest cannot fail.
	_, _ = h.digest.Write(b[:8])
	_, _ = h.digest.Write(key)
	_, _ = h.digest.Write(b[8:])
	_, _ = h.digest.Write(v.value)
	sum := h.digest.Sum64()
	h.sum += uint32(sum) ^ uint32(sum>>32)
}
