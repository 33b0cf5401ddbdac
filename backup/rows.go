package backup

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// item is one key version to be written to a snapshot file. Its bytes are valid until the next item
// is read.
type item struct {
	// key is the key in kvd's internal encoding, and rev is the revision of this version.
	key []byte
	rev etcdfile.Revision
	// lease is the ID of the version's lease, or 0 for none.
	lease int64
	// row and value are the encoded revision and KeyValue, as stored in the file.
	row, value []byte
}

// set fills the item from a version. ok is false if the key is not a user key.
func (it *item) set(v *mvcc.Version) (ok bool) {
	user, ok := keyspace.UserKey(v.Key)
	if !ok {
		return false
	}
	it.key = v.Key
	it.rev = etcdfile.Revision{Main: v.Revision, Sub: v.Sub, Tombstone: v.Tombstone}
	it.row = etcdfile.AppendRevision(it.row[:0], it.rev)
	it.lease = v.Lease
	kv := etcdfile.KeyValue{Key: user}
	if !v.Tombstone {
		kv.Value, kv.Create, kv.Mod, kv.Version, kv.Lease = v.Value, v.Create, v.Revision, v.Version, v.Lease
	}
	it.value = etcdfile.AppendKeyValue(it.value[:0], &kv)
	return true
}

// appendItem encodes a key version for transfer to another member, and appends it to dst. dst is
// the Rows field of a RowsChunk message.
func appendItem(dst []byte, it *item) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(it.row)))
	dst = binary.AppendUvarint(dst, uint64(len(it.value)))
	return append(append(dst, it.row...), it.value...)
}

var errBadRows = errors.New("backup: rows of another member are malformed")

// takeItem decodes the first item in b, the Rows field of a RowsChunk message, and returns the
// remaining bytes. The decoded item points into b.
func takeItem(b []byte, it *item) (rest []byte, err error) {
	k, n := binary.Uvarint(b)
	if n <= 0 {
		return nil, errBadRows
	}
	b = b[n:]
	v, n := binary.Uvarint(b)
	if n <= 0 || k > uint64(len(b)-n) || v > uint64(len(b)-n)-k {
		return nil, errBadRows
	}
	b = b[n:]
	it.row, it.value = b[:k:k], b[k:k+v:k+v]
	if it.rev, err = etcdfile.ParseRevision(it.row); err != nil {
		return nil, errors.Join(errBadRows, err)
	}
	kv, err := etcdfile.ParseKeyValue(it.value)
	if err != nil || len(kv.Key) == 0 || it.rev.Main < 1 {
		return nil, errors.Join(errBadRows, err)
	}
	it.key, it.lease = keyspace.AppendUser(it.key[:0], kv.Key), kv.Lease
	return b[k+v:], nil
}

// eachItem calls fn with each item that appendItem has added to b.
func eachItem(b []byte, fn func(*item) error) (err error) {
	for it := new(item); len(b) > 0 && err == nil; {
		if b, err = takeItem(b, it); err == nil {
			err = fn(it)
		}
	}
	return err
}

// filter selects the key versions (rows) that belong in a snapshot. It keeps all rows above the
// compaction revision. For each key, it also keeps the version that was current at the compaction
// revision. It skips rows that arrive twice after a failover to another replica.
//
// Rows must arrive in key order, with each key's newest version first.
type filter struct {
	compact, upto int64
	// key, rev and sub are the key, revision and sub-revision of the previous row. The flag "base"
	// is set once the filter has seen that key's version as of the compaction revision.
	key      []byte
	rev, sub int64
	base     bool
	// newest is set if the last row was the newest version of its key.
	newest bool
}

// take reports whether the row belongs in the file.
func (f *filter) take(it *item) (bool, error) {
	if it.rev.Main > f.upto {
		return false, fmt.Errorf("backup: row of revision %d in a save of revision %d", it.rev.Main, f.upto)
	}
	f.newest = false
	switch c := bytes.Compare(it.key, f.key); {
	case c < 0:
		return false, fmt.Errorf("backup: key %s after %s", keyspace.Format(it.key), keyspace.Format(f.key))
	case c > 0:
		f.key, f.base, f.newest = append(f.key[:0], it.key...), false, true
	case it.rev.Main > f.rev || (it.rev.Main == f.rev && it.rev.Sub >= f.sub):
		// Skip this duplicate row. The previous replica already delivered it before the failover.
		return false, nil
	}
	f.rev, f.sub = it.rev.Main, it.rev.Sub
	switch {
	case it.rev.Main > f.compact:
		return true, nil
	case f.base:
		return false, nil
	}
	f.base = true
	return !it.rev.Tombstone || it.rev.Main == f.compact, nil
}
