package etcdfile

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"hash/crc32"
	"os"

	"github.com/kvd-io/kvd/backup/extsort"
	"github.com/kvd-io/kvd/internal/disk/scratch"
)

// Status is the output of `snapshot status`, with the same fields as etcdutl's.
type Status struct {
	// Hash covers every row of every bucket.
	Hash uint32 `json:"hash"`
	// Revision is the highest revision of any row.
	Revision int64 `json:"revision"`
	// TotalKey is the number of keys that exist at that revision.
	TotalKey int `json:"totalKey"`
	// TotalSize is the size of the database in bytes.
	TotalSize int64  `json:"totalSize"`
	Version   string `json:"version"`
}

// Status computes the status, which requires reading the whole file.
func (r *Reader) Status(ctx context.Context) (Status, error) {
	s := Status{TotalSize: int64(r.pages.count) * r.pages.pageSize}
	if _, err := r.Contents(ctx); err != nil {
		return s, err
	}
	err := r.bucket(ctx, BucketMeta, func(key, value []byte) error {
		if string(key) == metaStorageVersion {
			s.Version = string(value)
		}
		return nil
	})
	if err != nil {
		return s, err
	}
	h := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	for _, b := range r.buckets {
		// Writing to a hash cannot fail.
		_, _ = h.Write([]byte(b.name))
		if err := r.bucket(ctx, b.name, func(key, value []byte) error {
			_, _ = h.Write(key)
			_, _ = h.Write(value)
			return nil
		}); err != nil {
			return s, err
		}
	}
	s.Hash = h.Sum32()
	s.TotalKey, s.Revision, err = r.countKeys(ctx)
	return s, err
}

// countBytes is the memory in which countKeys sorts.
const countBytes = 64 << 20

// countKeys returns the number of keys that exist at the last revision, and that revision. To bound
// its memory, it sorts the keys' hashes, if necessary in the system's temporary directory.
func (r *Reader) countKeys(ctx context.Context) (keys int, revision int64, err error) {
	sorter := extsort.New(extsort.Options{Bytes: countBytes, Space: scratch.Dir(os.TempDir()), MemoryFallback: true})
	defer func() { err = errors.Join(err, sorter.Close()) }()
	if err := r.Rows(ctx, func(rev Revision, kv *KeyValue) error {
		id, exists := sha256.Sum256(kv.Key), []byte{1}
		if revision = rev.Main; rev.Tombstone {
			exists = nil
		}
		return sorter.Add(id[:len(id)/2], exists)
	}); err != nil {
		return 0, 0, err
	}
	var current []byte
	counted := 0
	err = sorter.SortSizes(ctx, func(id []byte, exists int) error {
		if !bytes.Equal(id, current) {
			current, counted = append(current[:0], id...), 0
		}
		keys, counted = keys+exists-counted, exists
		return nil
	})
	return keys, revision, err
}
