package archive

import (
	"encoding/binary"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// rowFunc receives a version of a key. The bytes are valid only during the call.
type rowFunc = func(etcdfile.Revision, *etcdfile.KeyValue) error

// appendRow encodes a version of a key: eight varints, the key and the value.
func appendRow(dst []byte, rev etcdfile.Revision, kv *etcdfile.KeyValue) []byte {
	deleted := int64(0)
	if rev.Tombstone {
		deleted = 1
	}
	dst = appendNumbers(dst, rev.Main, rev.Sub, deleted, rev.Main-kv.Create, kv.Version, kv.Lease, int64(len(kv.Key)), int64(len(kv.Value)))
	return append(append(dst, kv.Key...), kv.Value...)
}

// takeRow decodes and validates the first row of b. kv then points into b.
func takeRow(b []byte, kv *etcdfile.KeyValue) (rev etcdfile.Revision, rest []byte, ok bool) {
	var deleted, age, key, value int64
	b, ok = takeNumbers(b, &rev.Main, &rev.Sub, &deleted, &age, &kv.Version, &kv.Lease, &key, &value)
	if !ok || rev.Main < 1 || rev.Sub < 0 || key < 1 || value < 0 || value > int64(len(b))-key {
		return rev, nil, false
	}
	kv.Key, kv.Value, kv.Create, kv.Mod = b[:key:key], b[key:key+value:key+value], rev.Main-age, rev.Main
	if rev.Tombstone = deleted != 0; rev.Tombstone {
		*kv = etcdfile.KeyValue{Key: kv.Key}
	}
	return rev, b[key+value:], rev.Tombstone || age >= 0 && kv.Create >= 1 && kv.Version >= 1 && kv.Version <= kv.Mod
}

func appendNumbers(dst []byte, numbers ...int64) []byte {
	for _, n := range numbers {
		dst = binary.AppendVarint(dst, n)
	}
	return dst
}

func takeNumbers(b []byte, numbers ...*int64) (rest []byte, ok bool) {
	for _, number := range numbers {
		var size int
		if *number, size = binary.Varint(b); size <= 0 {
			return nil, false
		}
		b = b[size:]
	}
	return b, true
}
