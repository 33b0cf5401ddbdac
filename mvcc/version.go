package mvcc

import (
	"encoding/binary"
	"math"
)

// Effect is one transaction's change to one key: either the complete new version or a deletion. It
// can be applied without reading the store.
type Effect struct {
	// Key is the encoded key (package keyspace).
	Key []byte
	// Value is the new value; unused by a tombstone.
	Value []byte
	// Create is the revision at which the key was created, or 0 if this effect creates it. A
	// tombstone does not use it.
	Create int64
	// Version counts the key's puts since its creation, starting at 1. A tombstone does not use it.
	// The key counters assume that the key did not exist before version 1, and did exist before a
	// tombstone.
	Version int64
	// Lease is the lease that the key is attached to, 0 for none.
	Lease int64
	// Detach is the previous version's lease if the key is no longer attached to it, and otherwise
	// 0. It is used to update the lease index.
	Detach int64
	// Tombstone marks a deletion.
	Tombstone bool
	// Gap keeps the count of live keys correct if earlier changes of the key are missing, as in
	// history that is copied from a compacted store. The key counters normally assume that a put
	// with Version 1 creates its key, and that any other effect changes an existing key. If Gap is
	// true, they assume the opposite.
	Gap bool
	// Ended is set on the tombstone of a key that one transaction has put and then deleted. It
	// holds that put.
	Ended *Put
	// Bulk, on a tombstone, makes the effect stand for the deletion of many keys from Key on. Such
	// an effect must be expanded before it is written to a Batch.
	Bulk *BulkDelete
}

// Put is a put that was deleted within the same revision. Watches see it, but reads never do.
type Put struct {
	// Sub is the put's sub-revision.
	Sub int64
	// The remaining fields have the same meaning as the fields of [Effect] with the same names: the
	// put's value, and the key's create revision, version and lease.
	Value                  []byte
	Create, Version, Lease int64
}

func (p *Put) effect() Effect {
	return Effect{Value: p.Value, Create: p.Create, Version: p.Version, Lease: p.Lease}
}

// Flags in the first byte of a version's value. The other bits are zero.
const (
	flagTombstone = 1 << iota
	flagCreatedHere
	flagLease
	flagSub
	// flagEnded marks the tombstone of a key that one transaction has put and then deleted. The
	// tombstone embeds that put (Effect.Ended).
	flagEnded
	// flagWriter means that the encoded author of the change (see package writers) follows the
	// flags. It is written from cluster compatibility level 3 on.
	flagWriter

	flagsKnown = flagTombstone | flagCreatedHere | flagLease | flagSub | flagEnded | flagWriter
)

// version is a decoded version of a key.
type version struct {
	create, version, lease, sub int64
	tombstone                   bool
	value                       []byte // shares memory with the encoded row
	// ended is set on the tombstone of a key that one transaction has put and then deleted. It is
	// the encoding of that put.
	ended []byte
}

// appendVersionHeader appends the part of a version's encoding that precedes the client's value.
// writer is empty if it is unknown.
func appendVersionHeader(dst []byte, rev, sub int64, e *Effect, writer []byte) []byte {
	if e.Tombstone {
		return appendDeletion(dst, rev, sub, e.Ended, writer)
	}
	var flags byte
	if e.Create == 0 || e.Create == rev {
		flags |= flagCreatedHere
	}
	if e.Lease != 0 {
		flags |= flagLease
	}
	if sub != 0 {
		flags |= flagSub
	}
	dst = appendFlags(dst, flags, writer)
	if flags&flagCreatedHere == 0 {
		dst = binary.AppendUvarint(dst, uint64(rev-e.Create))
	}
	dst = binary.AppendUvarint(dst, uint64(e.Version))
	if flags&flagLease != 0 {
		dst = binary.AppendUvarint(dst, uint64(e.Lease))
	}
	if flags&flagSub != 0 {
		dst = binary.AppendUvarint(dst, uint64(sub))
	}
	return dst
}

// appendDeletion appends the encoding of a tombstone, as it is stored in the value of a Pebble row.
func appendDeletion(dst []byte, rev, sub int64, ended *Put, writer []byte) []byte {
	flags := byte(flagTombstone)
	if sub != 0 {
		flags |= flagSub
	}
	if ended != nil {
		flags |= flagEnded
	}
	dst = appendFlags(dst, flags, writer)
	if sub != 0 {
		dst = binary.AppendUvarint(dst, uint64(sub))
	}
	if ended != nil {
		put := ended.effect()
		dst = append(appendVersionHeader(dst, rev, ended.Sub, &put, nil), ended.Value...)
	}
	return dst
}

// isTombstone reports whether the value of a version's row is a deletion.
func isTombstone(row []byte) bool { return len(row) > 0 && row[0]&flagTombstone != 0 }

// decodeVersion parses the value of a version's row that was written at rev.
func decodeVersion(row []byte, rev int64) (v version, ok bool) {
	if len(row) == 0 || row[0]&^flagsKnown != 0 {
		return v, false
	}
	flags := row[0] &^ flagWriter
	_, rest, ok := takeWriter(row)
	if !ok {
		return v, false
	}
	if flags&flagTombstone != 0 {
		v.tombstone = true
		if flags&^(flagTombstone|flagSub|flagEnded) != 0 {
			return v, false
		}
		if flags&flagSub != 0 {
			v.sub, rest, ok = uvarint(rest, ok)
		}
		if !ok || flags&flagEnded == 0 {
			return v, ok && len(rest) == 0
		}
		v.ended = rest
		put, ok := decodeVersion(rest, rev)
		return v, ok && !put.tombstone
	}
	if flags&flagEnded != 0 {
		return v, false
	}
	v.create = rev
	if flags&flagCreatedHere == 0 {
		var age int64
		age, rest, ok = uvarint(rest, ok)
		if age >= rev {
			return v, false
		}
		v.create = rev - age
	}
	v.version, rest, ok = uvarint(rest, ok)
	if flags&flagLease != 0 {
		u, n := binary.Uvarint(rest)
		if n <= 0 {
			return v, false
		}
		v.lease, rest = int64(u), rest[n:]
	}
	if flags&flagSub != 0 {
		v.sub, rest, ok = uvarint(rest, ok)
	}
	v.value = rest
	return v, ok
}

// uvarint decodes a non-negative number from the front of b. It fails if ok is false, so that calls
// can be chained.
func uvarint(b []byte, ok bool) (int64, []byte, bool) {
	if !ok {
		return 0, nil, false
	}
	u, n := binary.Uvarint(b)
	if n <= 0 || u > math.MaxInt64 {
		return 0, nil, false
	}
	return int64(u), b[n:], true
}
