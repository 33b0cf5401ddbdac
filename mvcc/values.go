package mvcc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/colblk"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Large values
//
// A flush writes large values to separate blob files, so that compactions copy only references to
// them. A blob file is deleted when none of its values is referenced, or is rewritten without the
// unreferenced values.

const (
	// separatedBytes is the minimum size of a large value, which is always stored in a blob file.
	// Such a value fills much of a block, so it costs an extra block read even in an sstable.
	// Smaller values can be in blob files too (see rewritten.go).
	separatedBytes = 2 << 10
	// These constants limit the number of blob files over which the values of neighboring keys may
	// be spread. The limit is one file per valueFileBytes of the store's total blob size, and at
	// least minValueFiles. Beyond the limit, a compaction reads, compresses and rewrites all of
	// those values.
	//
	// Each flush adds one file. Because the limit grows with the store, the rewrites average at
	// most valueFileBytes per flush, however large the store is.
	minValueFiles  = 256
	valueFileBytes = 1 << 20
	// regroupedValueFiles is a tight limit on the number of blob files over which the values of
	// neighboring keys may be spread. It is used instead of minValueFiles while a store frees the
	// disk space of a key range that was removed from it, as after a split.
	regroupedValueFiles = 32
)

// separation is the default policy for storing large values in blob files.
//
// RewriteMinimumAge is disabled, because Reclaim must be able to rewrite a blob file of any age.
// Reclaim cannot lower it temporarily, because Pebble reads it only when a database is opened. The
// value is far below zero, because a file's age is negative after the system clock is set back.
var separation = pebble.ValueSeparationPolicy{
	Enabled:               true,
	MinimumSize:           separatedBytes,
	MaxBlobReferenceDepth: minValueFiles,
	RewriteMinimumAge:     -200 * 365 * 24 * time.Hour,
	TargetGarbageRatio:    0.3,
}

// separation returns the current value separation policy for a database that has valueBytes in blob
// files. A corrupt store rewrites no blob files, because Pebble would retry a corrupt file forever.
// Nor does a closing store, which no longer knows whether it shares its files.
func (s *Store) separation(valueBytes int64) pebble.ValueSeparationPolicy {
	policy := separation
	if s.medium.separated.Load() {
		policy.MinimumSize = mediumBytes()
	}
	policy.MaxBlobReferenceDepth = max(minValueFiles, int(valueBytes/valueFileBytes))
	if s.rewrites.regrouping.Load() {
		policy.MaxBlobReferenceDepth = regroupedValueFiles
	}
	if target := s.rewrites.target.Load(); target != nil {
		policy.TargetGarbageRatio = *target
	} else if s.holdsForeignValues() || s.copies.expectsSiblings() {
		policy.TargetGarbageRatio = 1 // The files stay shared, or their values will be regrouped soon.
	}
	if s.Damage() != nil || s.isOpen() != nil || s.rewrites.paused() {
		policy.TargetGarbageRatio = 1
	}
	return policy
}

// holdsForeignValues reports whether the store's blob files may hold values of keys that no longer
// belong to the store, for example after a split.
func (s *Store) holdsForeignValues() bool {
	g := s.current.Load()
	if g == nil {
		return s.rewrites.linkedAtOpen.Load()
	}
	return len(g.sweeps.list()) > 0 || g.garbage.drops.Load() > 0 || g.garbage.sharing.Load() != nil
}

// rewritePause is how long a store suspends blob file rewrites after a rewrite that failed or freed
// nothing.
const rewritePause = 30 * time.Second

// blobRewrites steers when Pebble rewrites the blob files of a store.
type blobRewrites struct {
	// target is the fraction of garbage that may remain in blob files. It is set only while disk
	// space is being reclaimed, and is nil otherwise.
	target atomic.Pointer[float64]
	// futileAt is when a rewrite last failed or freed nothing.
	futileAt atomic.Pointer[time.Time]
	// regrouping makes compactions copy large values into new blob files, in key order. It is used
	// when a store stops sharing its blob files after a split, which leaves half of each file as
	// garbage. Rewriting each file separately would free that space too. However, each of the two
	// shards would then keep as many files as the original shard had.
	regrouping atomic.Bool
	// linkedAtOpen is set if the store shared blob files with other stores when it was opened.
	// Pebble may start to rewrite blob files while the store is still being opened. At that time,
	// the usual record of sharing (in Store.current) is not available yet.
	linkedAtOpen atomic.Bool
}

// blobRewriteEnded handles the end of a blob file rewrite, and marks the store as corrupt if the
// rewrite found corruption. Otherwise the corruption could go unreported. Pebble drops the error,
// and Engine.valuesCorrupt cannot find a store that is still being opened.
func (s *Store) blobRewriteEnded(i pebble.BlobFileRewriteInfo) {
	if errors.Is(i.Err, ErrCorrupt) {
		s.reportCorruption(i.Err)
	}
	s.rewrites.ended(i)
}

// ended records the result of a blob file rewrite. If the rewrite failed or freed nothing, further
// rewrites are paused, so that Pebble does not rewrite the same file in a loop. Pebble can see
// garbage in a file that has none: after it cuts a key range out of a table (an excise), it only
// estimates which values the table still refers to.
func (r *blobRewrites) ended(i pebble.BlobFileRewriteInfo) {
	if errors.Is(i.Err, pebble.ErrCancelledCompaction) {
		return // The whole file became garbage meanwhile.
	}
	if i.Err != nil || i.Output.ValueSize >= i.Input.ValueSize {
		now := time.Now()
		r.futileAt.Store(&now)
	}
}

func (r *blobRewrites) paused() bool {
	at := r.futileAt.Load()
	return at != nil && time.Since(*at) < rewritePause
}

// checkValues verifies that the blob files of a database exist and have the right size. Pebble does
// that only for tables.
func checkValues(fs vfs.FS, dir string, db *pebble.DB) error {
	version, held, err := holdVersion(db, db.DebugCurrentVersion)
	if err != nil {
		return openError(dir, err)
	}
	for f := range version.BlobFiles.All() {
		if err = checkSize(fs, valuesPath(fs, dir, uint64(f.Physical.FileNum)), int64(f.Physical.Size)); err != nil {
			break
		}
	}
	return errors.Join(err, held.Close())
}

// holdVersion returns a database's current Pebble version (its set of live files). Pebble does not
// delete those files until the caller closes the returned io.Closer.
//
// The io.Closer is an iterator, which pins the version that was current when it was created.
// holdVersion retries until the version is the same before and after it creates the iterator. The
// function is generic only because Pebble does not export the version's type.
func holdVersion[V comparable](db *pebble.DB, current func() V) (version V, held io.Closer, err error) {
	for {
		version = current()
		it, err := db.NewIter(nil)
		if err != nil || version == current() {
			return version, it, err
		}
		_ = it.Close() // the iterator has read nothing
	}
}

func valuesPath(fs vfs.FS, dir string, number uint64) string {
	return fs.PathJoin(dir, fmt.Sprintf("%06d%s", number, valuesSuffix))
}

func checkSize(fs vfs.FS, path string, size int64) error {
	info, err := fs.Stat(path)
	if err != nil {
		return openError(path, err)
	}
	if info.Size() != size {
		return corruptf("%s has %d bytes and should have %d", path, info.Size(), size)
	}
	return nil
}

// valuesFile is an open blob file. Pebble exits the process if it finds a corrupt blob file,
// because it cannot attribute the corruption to a table. This wrapper verifies the checksums first
// and returns an ordinary error.
type valuesFile struct {
	vfs.File
	name string
	size int64
	// onCorrupt is called when corruption is found.
	onCorrupt func(name string, err error)
}

// valuesFooter is the length of a blob file's footer, in bytes.
const valuesFooter = 38

func openValues(name string, f vfs.File, err error, damaged func(string, error)) (vfs.File, error) {
	v := &valuesFile{File: f, name: name, onCorrupt: damaged}
	if errors.Is(err, fs.ErrNotExist) {
		return nil, v.reportCorruption("it is gone")
	}
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err == nil && info.Size() < valuesFooter {
		err = v.reportCorruption("it was cut short")
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	v.size = info.Size()
	return v, nil
}

func (f *valuesFile) reportCorruption(what string) error {
	err := corruptf("%s: %s", f.name, what)
	f.onCorrupt(f.name, err)
	return err
}

// ReadAt implements io.ReaderAt. Pebble reads one block at a time, or the footer.
func (f *valuesFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	switch {
	case errors.Is(err, syscall.EIO):
		return n, fmt.Errorf("%w: %w", f.reportCorruption("a block cannot be read"), err)
	case err != nil && n < len(p):
		return n, f.reportCorruption("it was cut short")
	case at == f.size-valuesFooter:
		if crc(p[4:]) != binary.LittleEndian.Uint32(p) {
			return 0, f.reportCorruption("its end is damaged")
		}
	case len(p) >= block.TrailerLen:
		end := len(p) - block.TrailerLen + 1
		if crc(p[:end]) != binary.LittleEndian.Uint32(p[end:]) {
			return 0, f.reportCorruption(fmt.Sprintf("the block at byte %d is damaged", at))
		}
	}
	return n, err
}

// crc computes Pebble's checksum, a CRC-32C with LevelDB's masking. The masking keeps it effective
// for data that contains other checksums.
func crc(b []byte) uint32 {
	sum := crc32.Checksum(b, castagnoli)
	return (sum>>15 | sum<<17) + 0xa282ead8
}

// valuesCorrupt marks the store that contains the named blob file as corrupt.
func (e *Engine) valuesCorrupt(name string, err error) {
	for _, s := range e.stores() {
		if strings.HasPrefix(name, s.dir+"/") {
			s.reportCorruption(err)
		}
	}
}

// rewriteCategory is Pebble's disk write category for the output file of a blob file rewrite.
const rewriteCategory vfs.DiskWriteCategory = "pebble-blob-file-rewrite"

// rewriteCheckFS verifies a blob file before Pebble rewrites it. Pebble panics, in its own
// goroutine, if a rewrite cannot read a block of values. A rewrite creates its output file before
// it reads anything, so Create does the verification: an error from Create only cancels the
// rewrite. If the file is intact, the rewrite finds the verified blocks in the operating system's
// cache.
type rewriteCheckFS struct {
	vfs.FS
	dir string
	// input is the number of the file that is being rewritten. A database rewrites one at a time.
	input atomic.Uint64
}

// begin records which blob file Pebble is about to rewrite. Pebble calls it under a lock, so it
// must not read the file.
func (f *rewriteCheckFS) begin(i pebble.BlobFileRewriteInfo) {
	f.input.Store(uint64(i.Input.DiskFileNum))
}

// Create implements vfs.FS.
func (f *rewriteCheckFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == rewriteCategory {
		if err := readAllValues(f.FS, valuesPath(f.FS, f.dir, f.input.Load())); err != nil {
			return nil, fmt.Errorf("verify a blob file before its rewrite: %w", err)
		}
	}
	return f.FS.Create(name, category)
}

// Layout of the index block in a Pebble blob file. The block begins with a custom header of
// valuesIndexHeader bytes. Column number valuesOffsetsColumn holds the offset of each value block,
// followed by the end offset of the last block.
const (
	valuesIndexHeader   = 4
	valuesOffsetsColumn = 1
)

// readAllValues reads every block of a blob file, so that valuesFile verifies their checksums.
func readAllValues(fs vfs.FS, path string) error {
	file, err := fs.Open(path)
	if err != nil {
		return err
	}
	return readValueBlocks(file)
}

// readValueBlocks is like readAllValues for an open file, which it closes.
func readValueBlocks(file vfs.File) (err error) {
	defer func() { err = errors.Join(err, file.Close()) }()
	readable, err := sstable.NewSimpleReadable(file)
	if err != nil {
		return err
	}
	reader, err := blob.NewFileReader(context.Background(), readable, blob.FileReaderOptions{})
	if err != nil {
		return err
	}
	index, err := reader.ReadIndexBlock(context.Background(), block.NoReadEnv, nil)
	if err != nil {
		return err
	}
	defer index.Release()
	columns := colblk.DecodeBlock(index.BlockData(), valuesIndexHeader)
	offsets := colblk.DecodeColumn(&columns, valuesOffsetsColumn, columns.Rows()+1, colblk.DataTypeUint, colblk.DecodeUnsafeUints)
	var buf []byte
	for i := range columns.Rows() {
		size := int(offsets.At(i+1) - offsets.At(i))
		if size < 0 || int64(size) > readable.Size() {
			return corruptf("a block has %d bytes", size)
		}
		buf = slices.Grow(buf[:0], size)[:size]
		if _, err := file.ReadAt(buf, int64(offsets.At(i))); err != nil {
			return err
		}
	}
	return nil
}
