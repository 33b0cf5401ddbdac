package keyspace

import (
	"bytes"
	"encoding/binary"
)

// leaseName is the prefix of lease records in the internal key space.
var leaseName = []byte("lease/")

// leaseLatchPrefix is the first byte of the spans that LeaseLatch returns. It sorts after the whole
// key space, so it conflicts with no key.
const leaseLatchPrefix = 0x04

// Lease returns the encoded key of a lease's record. The caller owns the bytes.
func Lease(id int64) []byte {
	return binary.BigEndian.AppendUint64(AppendInternal(nil, leaseName), uint64(id))
}

// LeaseID is the inverse of Lease. ok is false if encoded is not the key of a lease record.
func LeaseID(encoded []byte) (id int64, ok bool) {
	name, ok := InternalName(encoded)
	if !ok || !bytes.HasPrefix(name, leaseName) || len(name) != len(leaseName)+8 {
		return 0, false
	}
	return int64(binary.BigEndian.Uint64(name[len(leaseName):])), true
}

// Leases returns the span that holds the records of all leases. The caller owns
// the bytes.
func Leases() Span {
	start := AppendInternal(nil, leaseName)
	end := bytes.Clone(start)
	end[len(end)-1]++
	return Span{Start: start, End: end}
}

// LeaseLatch returns the span that a shard latches for a lease. Puts that attach keys take it
// shared, and a revocation takes it exclusively. The span is outside the key space and belongs to
// no shard.
func LeaseLatch(id int64) Span {
	return Key(binary.BigEndian.AppendUint64([]byte{leaseLatchPrefix}, uint64(id)))
}
