package mvcc

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/transfer"
)

// A copy arrives in stagingDir. Once it is complete and durable, the directory is renamed to
// copyPrefix plus the copy's applied index. Installing the copy only points the generation marker
// at that directory. Both kinds of directory survive a restart.
const (
	stagingDir = "incoming"
	copyPrefix = generationPrefix + "copy-"
)

func copyName(index uint64) string { return copyPrefix + strconv.FormatUint(index, 10) }

// copyIndex is the inverse of copyName. It returns 0 for any other name.
func copyIndex(name string) uint64 {
	digits, ok := strings.CutPrefix(name, copyPrefix)
	if index, err := strconv.ParseUint(digits, 10, 64); ok && err == nil {
		return index
	}
	return 0
}

// Stage implements transfer.Store.
func (c copier) Stage(index, keep uint64) (*transfer.Staging, error) {
	s, fs := c.s, c.s.engine.fs
	if err := s.recycleCopies(keep); err != nil {
		return nil, err
	}
	if index <= s.AppliedIndex() {
		return nil, s.Flush()
	}
	dir, complete := fs.PathJoin(s.dir, stagingDir), fs.PathJoin(s.dir, copyName(index))
	if exists, err := s.engine.exists(complete); err != nil || exists {
		return nil, diskError("find copy", err)
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return nil, diskError("make directory", err)
	}
	s.copies.arriving.Store(index)
	return &transfer.Staging{
		FS: fs.FS, Dir: dir, Scope: fs.PathDir(s.dir), Replaces: s.Sizes().DiskBytes,
		Accepts: copiedFile.MatchString, Elsewhere: s.dirsThatMayHave, Verify: s.engine.verifyFile,
		Commit: func() error {
			if err := errors.Join(s.checkCopy(dir), syncDir(fs, dir)); err != nil {
				return err
			}
			if err := fs.Rename(dir, complete); err != nil {
				return diskError("rename copy", err)
			}
			return syncDir(fs, s.dir)
		},
	}, nil
}

// checkCopy fails unless dir holds a database. Pebble would create an empty one.
func (s *Store) checkCopy(dir string) error {
	names, err := s.engine.fs.List(dir)
	if err != nil {
		return openError(dir, err)
	}
	if !slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, manifestMarker) }) {
		return corruptf("%s has no file %s*", dir, manifestMarker)
	}
	return checkFiles(s.engine.fs, dir, names)
}

// Install implements transfer.Store. Only the store's writer goroutine may call it.
func (c copier) Install(index uint64) error {
	s := c.s
	return s.replace(func(old *generation) (*generation, error) {
		if applied := old.published.Load().applied; applied >= index {
			return nil, corruptf("a copy at index %d cannot replace the state at index %d", index, applied)
		}
		if err := s.checkCopy(s.engine.fs.PathJoin(s.dir, copyName(index))); err != nil {
			return nil, err
		}
		s.copies.expectSiblings()
		g, err := s.openGeneration(copyName(index))
		if err != nil {
			return nil, fmt.Errorf("mvcc: open copy: %w", err)
		}
		if applied := g.published.Load().applied; applied != index {
			return nil, errors.Join(corruptf("the copy for index %d is at index %d", index, applied), g.close())
		}
		if g.published.Load().drops == 0 || int64(g.db.Metrics().BlobFiles.LiveSize) < minSharedBytes {
			s.copies.keepUntil.Store(nil) // nothing is worth sharing
		}
		return g, nil
	})
}

// Discard implements transfer.Store.
func (c copier) Discard(keep uint64) error {
	fs := c.s.engine.fs
	return errors.Join(c.s.recycleCopies(keep), diskError("remove partial copy", fs.RemoveAll(fs.PathJoin(c.s.dir, stagingDir))))
}

// recycleCopies deletes the complete copies that will not be installed. One of them becomes the
// staging directory if there is none, because the next copy may have the same files.
func (s *Store) recycleCopies(keep uint64) error {
	s.replacing.Lock()
	defer s.replacing.Unlock()
	g, fs := s.current.Load(), s.engine.fs
	if g == nil {
		return ErrClosed
	}
	if err := s.failure(); err != nil {
		return err
	}
	names, err := fs.List(s.dir)
	if err != nil {
		return diskError("list", err)
	}
	for _, name := range names {
		index, path := copyIndex(name), fs.PathJoin(s.dir, name)
		_, closing := s.retired.Load(name)
		if index == 0 || name == g.name || closing || index <= keep && index > g.published.Load().applied {
			continue
		}
		// The store must not fall back behind a deleted copy in a crash.
		if err := s.flush(g); err != nil {
			return err
		}
		if fs.Rename(path, fs.PathJoin(s.dir, stagingDir)) != nil {
			if err := fs.RemoveAll(path); err != nil {
				return diskError("remove unused copy", err)
			}
		}
	}
	return nil
}

// checkNoCopies fails while the store's directory holds a copy that is being sent or received.
func (s *Store) checkNoCopies(g *generation) error {
	names, err := s.engine.fs.List(s.dir)
	for _, name := range names {
		if name == stagingDir || strings.HasPrefix(name, sendPrefix) || copyIndex(name) > 0 && name != g.name {
			return errors.New("the replica is being copied")
		}
	}
	return diskError("list", err)
}

// VerifyCheckpoint checks every block of a copy that Store.Checkpoint has created in dir.
func (e *Engine) VerifyCheckpoint(ctx context.Context, dir string) error {
	dir = e.fs.PathJoin(dir, firstGeneration)
	names, err := e.fs.List(dir)
	if err != nil {
		return diskError("list", err)
	}
	slices.Sort(names)
	for _, name := range names {
		if err := cmp.Or(ctx.Err(), e.verifyFile(e.fs.PathJoin(dir, name))); err != nil {
			return err
		}
	}
	return nil
}

// verifyFile checks the checksum of every block in a table or blob file. It marks no store as
// corrupt. A manifest needs no check here, because Pebble verifies it while taking a checkpoint.
func (e *Engine) verifyFile(path string) (err error) {
	if !diskfs.IsImmutable(path) {
		return nil
	}
	defer func() {
		if r := recover(); r != nil {
			err = corruptf("%s: %v", path, r)
		}
	}()
	f, err := e.fs.FS.Open(path)
	if err != nil {
		return diskError("verify", err)
	}
	if strings.HasSuffix(path, tableSuffix) {
		err = readAllBlocks(f)
	} else if f, err = openValues(path, f, nil, func(string, error) {}); err == nil {
		err = readValueBlocks(f)
	}
	if err != nil {
		return openError(path, err)
	}
	return nil
}

// readAllBlocks verifies a table and closes it. Pebble's ValidateBlockChecksums would skip the
// blocks with the values of old versions, and decompress all others.
func readAllBlocks(f vfs.File) (err error) {
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return errors.Join(err, f.Close())
	}
	r, err := sstable.NewReader(context.Background(), readable,
		sstable.ReaderOptions{Comparer: Comparer, KeySchemas: sstable.MakeKeySchemas(&keySchema)})
	if err != nil {
		return errors.Join(err, readable.Close())
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	l, err := r.Layout()
	if err != nil {
		return err
	}
	blocks := slices.Concat(l.Index, l.ValueBlock,
		[]block.Handle{l.TopIndex, l.RangeDel, l.RangeKey, l.ValueIndex, l.Properties, l.MetaIndex, l.BlobReferenceIndex})
	for _, b := range l.Data {
		blocks = append(blocks, b.Handle)
	}
	for _, b := range l.Filter {
		blocks = append(blocks, b.Handle)
	}
	var buf []byte
	for _, b := range blocks {
		if b.Length == 0 {
			continue
		}
		if b.Length > uint64(readable.Size()) {
			return corruptf("a block has %d bytes", b.Length)
		}
		size := int(b.Length) + block.TrailerLen
		buf = slices.Grow(buf[:0], size)[:size]
		if _, err := f.ReadAt(buf, int64(b.Offset)); err != nil {
			return err
		}
		if end := b.Length + 1; crc(buf[:end]) != binary.LittleEndian.Uint32(buf[end:]) {
			return corruptf("the block at byte %d is damaged", b.Offset)
		}
	}
	return nil
}
