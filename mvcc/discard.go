package mvcc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Discarding stores
//
// A store is normally closed before its directory is deleted. On a full disk, that order deadlocks:
// closing waits for a flush, and the flush waits for the space that the deletion would free. The
// store's user may not even get as far as Close, because it shares goroutines with other stores
// that wait too.
//
// Discard therefore deletes the tables and blob files of a store that is still open. It also closes
// them, because an open file keeps its space. The store then behaves like one whose files another
// program has removed, except that no damage is reported. The waiting writes resume, and the store
// closes as usual.

const (
	// diskFullInterval is how often DiscardIfDiskFills asks whether the disk is full.
	diskFullInterval = 250 * time.Millisecond
	// pendingFlushes bounds the sublevels that a store's memtables can still add to level 0.
	pendingFlushes = 8
)

var errDiscarded = corruptf("the store is being deleted")

// DiscardIfDiskFills calls [Engine.Discard] whenever writes wait for disk space, until stop is
// called. Use it while closing stores that will be deleted.
func (e *Engine) DiscardIfDiskFills(dir string) (stop func()) {
	if e.opts.DiskFull == nil {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for timeutil.Sleep(ctx, diskFullInterval) {
			if !e.opts.DiskFull() {
				continue
			}
			if err := e.Discard(dir); err != nil {
				e.log.Warn("cannot free the disk space of a store that is being deleted", zap.String("dir", dir), zap.Error(err))
				return
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// Discard irreversibly frees the disk space of the stores in or below dir, and needs no free space
// to do so. Reads and writes of those stores then fail with ErrCorrupt. The caller must still close
// the stores and delete dir.
//
// Discard does nothing while one of the stores needs a compaction to end a write stall, because
// that stall would then never end.
func (e *Engine) Discard(dir string) error {
	var stores []*Store
	for key := range e.unclosed.Range {
		if s := key.(*Store); s.dir == dir || strings.HasPrefix(s.dir, dir+string(os.PathSeparator)) {
			if s.nearWriteStall() {
				return nil
			}
			stores = append(stores, s)
		}
	}
	for _, s := range stores {
		s.markDiscarded()
		s.openFiles.revoke()
	}
	if err := e.removeDataFiles(dir); err != nil {
		return fmt.Errorf("mvcc: discard %s: %w", dir, err)
	}
	return nil
}

// markDiscarded fails the store silently. Only the first damage and the first failure are reported,
// so later ones are suppressed too.
func (s *Store) markDiscarded() {
	s.damage.CompareAndSwap(nil, &errDiscarded)
	if s.failed.CompareAndSwap(nil, &errDiscarded) {
		close(s.failing)
	}
}

// nearWriteStall reports whether the store's pending flushes could fill level 0 up to its limit.
func (s *Store) nearWriteStall() bool {
	g, err := s.acquire()
	if err != nil {
		return false
	}
	defer g.release()
	return len(g.db.DebugCurrentVersion().L0SublevelFiles)+pendingFlushes >= l0StopAt
}

func isDataFile(name string) bool {
	return strings.HasSuffix(name, tableSuffix) || strings.HasSuffix(name, valuesSuffix)
}

// removeDataFiles removes the tables and blob files in or below path. Pebble may remove some of
// them at the same time.
func (e *Engine) removeDataFiles(path string) error {
	fs := e.opts.FS // the lock of e.fs may be held by a write that waits for space
	info, err := fs.Stat(path)
	var names []string
	switch {
	case err != nil:
	case info.IsDir():
		names, err = fs.List(path)
	case isDataFile(path):
		if err = fs.Remove(path); err == nil && e.opts.OnDiscard != nil {
			e.opts.OnDiscard(info.Size())
		}
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		err = errors.Join(err, e.removeDataFiles(fs.PathJoin(path, name)))
	}
	return err
}

// openFiles tracks the tables and blob files that a store has open for reading.
type openFiles struct {
	mu      sync.Mutex
	revoked bool
	files   map[*revocableFile]struct{}
}

// open opens a file that revoke can close.
func (o *openFiles) open(fs vfs.FS, name string, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := fs.Open(name, opts...)
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case o.revoked && err == nil:
		return nil, errors.Join(errDiscarded, file.Close())
	case o.revoked:
		return nil, errDiscarded
	case err != nil:
		return file, err
	case o.files == nil:
		o.files = map[*revocableFile]struct{}{}
	}
	f := &revocableFile{File: file, in: o}
	o.files[f] = struct{}{}
	return f, nil
}

// revoke closes all files, and makes later calls of open fail.
func (o *openFiles) revoke() {
	o.mu.Lock()
	files := o.files
	o.revoked, o.files = true, nil
	o.mu.Unlock()
	for f := range files {
		_ = f.Close() // the file was only read
	}
}

// revocableFile is a file that may be closed while Pebble still uses it.
type revocableFile struct {
	vfs.File
	in *openFiles
	// mu is read-locked while File is in use, and guards closed.
	mu     sync.RWMutex
	closed bool
}

// ReadAt implements io.ReaderAt.
func (f *revocableFile) ReadAt(p []byte, at int64) (int, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.closed {
		return 0, errDiscarded
	}
	return f.File.ReadAt(p, at)
}

// Stat implements vfs.File.
func (f *revocableFile) Stat() (vfs.FileInfo, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.closed {
		return nil, errDiscarded
	}
	return f.File.Stat()
}

// Prefetch implements vfs.File.
func (f *revocableFile) Prefetch(offset, length int64) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.closed {
		return errDiscarded
	}
	return f.File.Prefetch(offset, length)
}

// Close implements vfs.File. Further calls do nothing.
func (f *revocableFile) Close() error {
	f.in.mu.Lock()
	delete(f.in.files, f)
	f.in.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil
	}
	f.closed = true
	return f.File.Close()
}
