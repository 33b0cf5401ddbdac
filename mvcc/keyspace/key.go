package keyspace

import (
	"bytes"
	"encoding/binary"
	"strconv"
)

// The first byte of an encoded key selects the user space or the internal space.
const (
	userPrefix     = 0x01
	internalPrefix = 0x02
	endPrefix      = 0x03
)

// Min returns the first key of the whole key space. The caller owns the bytes.
func Min() []byte { return []byte{userPrefix} }

// UserEnd returns the first key after all user keys, which is also the first
// key of the internal space. The caller owns the bytes.
func UserEnd() []byte { return []byte{internalPrefix} }

// Max returns the exclusive end of the whole key space. The caller owns the
// bytes.
func Max() []byte { return []byte{endPrefix} }

// User encodes a client's key.
func User(key []byte) []byte {
	return AppendUser(make([]byte, 0, len(key)+1), key)
}

// AppendUser appends the encoding of a client's key to dst.
func AppendUser(dst, key []byte) []byte {
	return append(append(dst, userPrefix), key...)
}

// Internal returns the encoded key of the internal record with the given name.
func Internal(name []byte) []byte {
	return AppendInternal(make([]byte, 0, len(name)+1), name)
}

// AppendInternal appends the encoding of an internal record's name to dst.
func AppendInternal(dst, name []byte) []byte {
	return append(append(dst, internalPrefix), name...)
}

// UserKey decodes an encoded key into the client's key. ok is false if encoded is not in the user
// space. The result aliases encoded.
func UserKey(encoded []byte) (key []byte, ok bool) {
	if len(encoded) == 0 || encoded[0] != userPrefix {
		return nil, false
	}
	return encoded[1:len(encoded):len(encoded)], true
}

// InternalName decodes an encoded key into the name of an internal record. ok is false if encoded
// is not in the internal space. The result aliases encoded.
func InternalName(encoded []byte) (name []byte, ok bool) {
	if len(encoded) == 0 || encoded[0] != internalPrefix {
		return nil, false
	}
	return encoded[1:len(encoded):len(encoded)], true
}

// Valid reports whether encoded is within [Min, Max).
func Valid(encoded []byte) bool {
	return len(encoded) > 0 && (encoded[0] == userPrefix || encoded[0] == internalPrefix)
}

// Format returns a human-readable form of an encoded key. It quotes user keys, marks internal keys
// as such, and prints the bounds of the key space by name.
func Format(encoded []byte) string {
	switch {
	case len(encoded) == 1 && encoded[0] == userPrefix:
		return "/min"
	case len(encoded) == 1 && encoded[0] == internalPrefix:
		return "/user-end"
	case len(encoded) == 1 && encoded[0] == endPrefix:
		return "/max"
	case len(encoded) > 0 && encoded[0] == userPrefix:
		return strconv.Quote(string(encoded[1:]))
	case len(encoded) > 0 && encoded[0] == internalPrefix:
		return "internal:" + strconv.Quote(string(encoded[1:]))
	}
	return "invalid:" + strconv.Quote(string(encoded))
}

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
