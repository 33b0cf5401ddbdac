package etcdfile

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"slices"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/extsort"
)

// Reader reads a snapshot file. It is not safe for concurrent use, except that VerifySum or Sum may
// run concurrently with another method.
type Reader struct {
	f *os.File
	// size is the size of the database, without the checksum.
	size   int64
	summed bool
	// sum is the SHA-256 of the database, once it has been computed.
	sum     []byte
	pages   *pages
	buckets []namedBucket
	// base is set by OpenExtract.
	base *Reader
}

// namedBucket is a bucket's name and the value of its entry in the root bucket.
type namedBucket struct {
	name  string
	value []byte
}

const (
	// sectorLen is used to detect whether a file ends in a checksum, as in etcd. A database's size
	// is always a multiple of sectorLen. If the file is 32 bytes longer than such a multiple, those
	// bytes are a SHA-256 checksum.
	sectorLen = 512
	// maxBuckets limits the number of buckets in a file. etcd has ten.
	maxBuckets = 64
	// maxInlineBucketBytes limits the size of an inline bucket, which is kept in memory.
	maxInlineBucketBytes = 64 << 20
	// checkEvery is the number of rows between two checks of the context.
	checkEvery = 1024
)

// Open opens a snapshot file, or a database copied from a data directory, and reads its list of
// buckets.
func Open(path string) (*Reader, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open snapshot file: %w", err)
	}
	r := &Reader{f: f}
	if err := r.open(); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), f.Close())
	}
	return r, nil
}

func (r *Reader) open() error {
	info, err := r.f.Stat()
	if err != nil {
		return fmt.Errorf("open snapshot file: %w", err)
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%w: it is not a regular file", ErrNotSnapshot)
	}
	r.size = info.Size()
	if r.size%sectorLen == sha256.Size {
		r.size, r.summed = r.size-sha256.Size, true
	}
	if r.pages, err = openPages(r.f, r.size); err != nil {
		return err
	}
	r.pages.resetVisited()
	return r.pages.walk(r.pages.root, func(key, value []byte, nested bool) error {
		switch {
		case !nested:
			return corruptf("row %q beside the buckets", short(key))
		case len(r.buckets) == maxBuckets:
			return corruptf("more than %d buckets", maxBuckets)
		case len(value) > maxInlineBucketBytes:
			return corruptf("inline bucket of %d bytes", len(value))
		}
		r.buckets = append(r.buckets, namedBucket{string(key), bytes.Clone(value)})
		return nil
	})
}

// Close closes the file.
func (r *Reader) Close() error {
	if r.base != nil {
		return errors.Join(r.base.Close(), r.f.Close())
	}
	return r.f.Close()
}

// Size returns the size of the file in bytes, including the checksum or an extract's base.
func (r *Reader) Size() int64 {
	if r.base != nil {
		return r.size + r.base.Size()
	}
	if r.summed {
		return r.size + sha256.Size
	}
	return r.size
}

// VerifySum verifies the file's checksum. It fails if there is none, as in a database that was
// copied from a data directory.
func (r *Reader) VerifySum(ctx context.Context) error {
	if !r.summed {
		return fmt.Errorf("%w: the checksum is missing; use --skip-hash-check for a database that was copied from a data directory",
			ErrCorrupt)
	}
	want := make([]byte, sha256.Size)
	if _, err := r.f.ReadAt(want, r.size); err != nil {
		return fmt.Errorf("read checksum: %w", err)
	}
	got, err := r.Sum(ctx)
	if err != nil {
		return err
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("%w: its SHA-256 is %x, but the stored checksum is %x", ErrCorrupt, got, want)
	}
	return nil
}

// Sum computes the SHA-256 of the database.
func (r *Reader) Sum(ctx context.Context) ([]byte, error) {
	if r.sum == nil {
		h := sha256.New()
		if _, err := io.CopyBuffer(h, &ctxReader{ctx, io.NewSectionReader(r.f, 0, r.size)}, make([]byte, writeBuffer)); err != nil {
			return nil, fmt.Errorf("read snapshot file: %w", err)
		}
		r.sum = h.Sum(nil)
	}
	return bytes.Clone(r.sum), nil
}

type ctxReader struct {
	ctx context.Context
	r   io.Reader
}

func (c *ctxReader) Read(b []byte) (int, error) {
	if err := c.ctx.Err(); err != nil {
		return 0, err
	}
	return c.r.Read(b)
}

// bucket visits the rows of a bucket; a bucket that is missing is empty.
func (r *Reader) bucket(ctx context.Context, name string, fn func(key, value []byte) error) error {
	for _, b := range r.buckets {
		if b.name == name {
			if err := r.pages.bucket(b.value, plainRows(ctx, fn)); err != nil {
				return fmt.Errorf("bucket %q: %w", name, err)
			}
		}
	}
	return nil
}

// plainRows wraps fn in a visitor that rejects nested buckets, which etcd never creates.
func plainRows(ctx context.Context, fn func(key, value []byte) error) visit {
	n := 0
	return func(key, value []byte, nested bool) error {
		if nested {
			return corruptf("bucket %q inside it", short(key))
		}
		if n++; n%checkEvery == 0 {
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		return fn(key, value)
	}
}

// has reports whether the file contains the named bucket.
func (r *Reader) has(name string) bool {
	return slices.ContainsFunc(r.buckets, func(b namedBucket) bool { return b.name == name })
}

// Rows calls fn with every version of every key, in revision order. It validates each row first:
// revisions are positive, and a put has a key, a version, a mod revision equal to the row's, and a
// create revision at or below that. A deletion has a key. A row without a key only marks a
// revision. The bytes are valid only during the call.
func (r *Reader) Rows(ctx context.Context, fn func(Revision, *KeyValue) error) error {
	var inBase int64
	if r.base != nil {
		err := r.base.Rows(ctx, func(rev Revision, kv *KeyValue) error {
			inBase = rev.Main
			return fn(rev, kv)
		})
		if err != nil {
			return err
		}
	}
	var kv KeyValue
	return r.bucket(ctx, BucketKey, func(key, value []byte) error {
		rev, err := ParseRevision(key)
		if err != nil {
			return err
		}
		if kv, err = ParseKeyValue(value); err != nil {
			return fmt.Errorf("revision %d/%d: %w", rev.Main, rev.Sub, err)
		}
		bare := len(kv.Key) == 0 && (rev.Tombstone || len(value) == 0)
		switch {
		case rev.Main < 1:
			return corruptf("revision %d", rev.Main)
		case rev.Main <= inBase:
			return nil
		case bare || (rev.Tombstone && len(kv.Key) > 0):
		case len(kv.Key) == 0:
			return corruptf("revision %d/%d puts no key", rev.Main, rev.Sub)
		case kv.Mod != rev.Main || kv.Create < 1 || kv.Create > kv.Mod || kv.Version < 1 || kv.Version > kv.Mod:
			return corruptf("revision %d/%d puts key %q as modified at %d, created at %d, version %d",
				rev.Main, rev.Sub, short(kv.Key), kv.Mod, kv.Create, kv.Version)
		}
		return fn(rev, &kv)
	})
}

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
	sorter := extsort.New(extsort.Options{Bytes: countBytes, Space: diskutil.ScratchDir(os.TempDir()), MemoryFallback: true})
	defer func() { err = errors.Join(err, sorter.Close()) }()
	if err := r.Rows(ctx, func(rev Revision, kv *KeyValue) error {
		id, exists := sha256.Sum256(kv.Key), []byte{1}
		revision = rev.Main
		if rev.Tombstone {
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
