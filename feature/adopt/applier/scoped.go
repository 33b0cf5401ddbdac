package applier

import (
	"bytes"

	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
)

// scopedBackend makes etcd's store index only the keys in a scope. Indexing all keys would take
// longer than the rest of the conversion.
type scopedBackend struct {
	backend.Backend
	scope *etcddir.Scope
}

// ReadTx implements backend.Backend.
func (b scopedBackend) ReadTx() backend.ReadTx { return scopedReadTx{b.Backend.ReadTx(), b.scope} }

// BatchTx implements backend.Backend.
func (b scopedBackend) BatchTx() backend.BatchTx { return keepingTx{b.Backend.BatchTx()} }

type scopedReadTx struct {
	backend.ReadTx
	scope *etcddir.Scope
}

// UnsafeRange implements backend.ReadTx. The store reads a range of revisions only to build its
// index. It then gets all rows in the scope at once, and the last row, which sets its revision.
func (tx scopedReadTx) UnsafeRange(bucket backend.Bucket, from, end []byte, limit int64) (revisions, rows [][]byte) {
	if bucket.ID() != schema.Key.ID() || end == nil {
		return tx.ReadTx.UnsafeRange(bucket, from, end, limit)
	}
	keys, values := tx.ReadTx.UnsafeRange(bucket, from, end, limit)
	for len(keys) > 0 {
		last := len(keys) - 1
		nextKeys, nextValues := tx.ReadTx.UnsafeRange(bucket, append(bytes.Clone(keys[last]), 0), end, limit)
		for i, value := range values {
			kv, err := etcdfile.ParseKeyValue(value) // the store reports an error
			if err != nil || tx.scope.Includes(&kv) || i == last && len(nextKeys) == 0 {
				revisions, rows = append(revisions, keys[i]), append(rows, value)
			}
		}
		keys, values = nextKeys, nextValues
	}
	return revisions, rows
}

// keepingTx deletes no version of a key, because a compaction would delete all keys that the index
// lacks. The database still records the compaction revision, and kvd collects the older versions.
type keepingTx struct{ backend.BatchTx }

// UnsafeDelete implements backend.BatchTx.
func (tx keepingTx) UnsafeDelete(bucket backend.Bucket, key []byte) {
	if bucket.ID() != schema.Key.ID() {
		tx.BatchTx.UnsafeDelete(bucket, key)
	}
}
