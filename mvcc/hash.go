package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"math"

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
	sum, _, err := sn.HashPart(ctx, span, from, rev, math.MaxInt64)
	return sum, err
}

// HashPart is like HashFrom, but stops at the next key once it has read maxBytes. The checksum
// covers [span.Start, end), which includes at least one key unless end is span.End.
func (sn *Snapshot) HashPart(ctx context.Context, span keyspace.Span, from, rev, maxBytes int64) (sum uint32, end []byte, err error) {
	if sn.err == nil && from < sn.meta.compact {
		return 0, nil, &CompactedError{CompactRevision: sn.meta.compact}
	}
	if err := sn.readable(rev); err != nil {
		return 0, nil, err
	}
	end = span.End
	if span = span.Intersect(keyspace.All()); span.Empty() {
		return 0, end, nil
	}
	it, err := sn.rows(scanOptions(appendPrefix(nil, span.Start), appendPrefix(nil, span.End)))
	if err != nil {
		return 0, nil, err
	}
	defer it.Close() // Iteration errors are checked with it.Error.
	w := walker{sn: sn, ctx: ctx, it: it, rev: rev}
	h := historyHash{compact: from, digest: xxhash.New()}
	var last []byte
	for valid := it.First(); valid; {
		key, mod, err := w.at()
		if err = cmp.Or(err, w.proceed()); err != nil {
			return 0, nil, err
		}
		if maxBytes <= 0 && last != nil && !bytes.Equal(key, last) {
			return h.sum, bytes.Clone(key), nil
		}
		last = append(last[:0], key...)
		maxBytes -= int64(len(it.Key()))
		if mod > w.ceiling() {
			if valid, err = w.older(key); err != nil {
				return 0, nil, err
			}
			continue
		}
		row, err := w.row(key, mod)
		if err == nil {
			err = h.add(key, mod, row)
		}
		if err != nil {
			return 0, nil, err
		}
		maxBytes -= int64(len(row))
		if mod > from {
			valid = it.Next()
		} else {
			valid = it.NextPrefix() // The key's older versions are not part of the hash.
		}
	}
	return h.sum, end, diskError("scan", it.Error())
}

// StateHash returns a checksum of the live keys of span at rev, or at the newest revision if rev is
// 0. Unlike Hash, it does not change when history below rev is compacted. Like Hash, it can be
// summed over adjacent spans.
func (sn *Snapshot) StateHash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error) {
	return sn.HashFrom(ctx, span, math.MaxInt64, rev)
}

// historyHash accumulates the hash of a history that begins at the revision compact.
type historyHash struct {
	compact int64
	digest  *xxhash.Digest
	buf     [6 * 8]byte
	sum     uint32
}

func (h *historyHash) add(key []byte, mod int64, row []byte) error {
	v, ok := decodeVersion(row, mod)
	if !ok {
		return corruptVersion(key, mod)
	}
	if v.tombstone && mod <= h.compact {
		return nil // Garbage collection may remove this deletion.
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

// HistorySum returns the contribution of a version or tombstone to [Snapshot.Hash], modulo 2^32.
func HistorySum(v *Version) uint32 {
	if !v.Tombstone {
		return StateSum(v)
	}
	h := historyHash{digest: xxhash.New()}
	h.version(v.Key, v.Revision, version{tombstone: true})
	return h.sum
}
