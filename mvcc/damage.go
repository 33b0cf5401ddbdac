package mvcc

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pebbleutil"
)

// Damage returns the first corruption found in the store, or nil. A corrupt store keeps serving: a
// read returns either correct data or ErrCorrupt. However, garbage collection stops and the extent
// of the corruption is unknown, so the store must be replaced.
func (s *Store) Damage() error {
	if p := s.damage.Load(); p != nil {
		return *p
	}
	return nil
}

// reportCorruption marks the store as corrupt. Only the first error is logged and reported.
func (s *Store) reportCorruption(err error) {
	if !s.damage.CompareAndSwap(nil, &err) {
		return
	}
	e := s.engine
	e.log.Error("a store is damaged", zap.String("dir", s.dir), zap.Error(err))
	switch {
	case s.seed.Load():
		// The store is being built by Seed for a split. Seed's caller receives the error, so no
		// callback is needed.
	case e.opts.OnDamage != nil:
		e.opts.OnDamage(s.dir, err)
	case e.opts.OnFailure != nil:
		e.failOnce.Do(func() { e.opts.OnFailure(err) })
	}
}

// backgroundError handles an error from a Pebble flush or compaction. A compaction that encounters
// corruption changes nothing, so the store can keep running.
func (s *Store) backgroundError(err error) {
	switch err = diskError("background work", err); {
	case errors.Is(err, ErrCorrupt):
		s.reportCorruption(err)
	case errors.Is(err, syscall.ENOSPC) && !s.importing:
		// The disk is full. Pebble has discarded its partial output and will retry.
		// diskfs.NewRetrying makes the retry wait for disk space. An import fails instead.
	case errors.Is(err, pebble.ErrCancelledCompaction):
		// The flush was canceled because a cleanup of the revision index replaced rows in its key
		// range (a Pebble excise). That is harmless, because Pebble retries the flush.
	case errors.Is(err, os.ErrNotExist):
		s.fail(fmt.Errorf("%w: %w", ErrCorrupt, err))
	default:
		s.fail(err)
	}
}

// openDB opens a database. A problem with its files is reported as ErrCorrupt. A lack of file
// descriptors, disk space or permissions is not.
func openDB(fs vfs.FS, dir string, opts *pebble.Options) (db *pebble.DB, err error) {
	names, err := fs.List(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, diskError("list "+dir, err)
	}
	if err := checkFiles(fs, dir, names); err != nil {
		return nil, err
	}
	defer func() {
		// Pebble may panic on an invalid manifest even if its checksums are correct.
		if r := recover(); r != nil {
			db, err = nil, corruptf("open database %s: %v", dir, r)
		}
	}()
	if db, err = pebble.Open(dir, opts); err != nil {
		return nil, openError(dir, err)
	}
	if err := pebbleutil.CloseLogWriter(db); err != nil {
		return nil, errors.Join(diskError("close the log of "+dir, err), db.Close())
	}
	if err := checkValues(fs, dir, db); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// openError wraps err in ErrCorrupt unless it is a resource or permission error.
func openError(dir string, err error) error {
	err = diskError("open database "+dir, err)
	if errors.Is(err, ErrCorrupt) || slices.ContainsFunc(lacking, func(e syscall.Errno) bool { return errors.Is(err, e) }) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrCorrupt, err)
}

// lacking lists the resource and permission errors, which do not indicate corruption.
var lacking = []syscall.Errno{
	syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOSPC, syscall.EDQUOT, syscall.EROFS, syscall.EACCES, syscall.EPERM, syscall.EAGAIN,
}

// Names of pebble's files.
const (
	manifestMarker = "marker.manifest."
	formatMarker   = "marker.format-version."
	tableSuffix    = ".sst"
	valuesSuffix   = ".blob"
)

// checkFiles validates a database's files before Pebble opens it. If the manifest marker were
// missing, Pebble would create an empty database and delete the other files. A newer format version
// is an error, but not ErrCorrupt.
func checkFiles(fs vfs.FS, dir string, names []string) error {
	marker, table := "", ""
	for _, n := range names {
		switch {
		case strings.HasPrefix(n, manifestMarker):
			marker = max(marker, n)
		case strings.HasSuffix(n, tableSuffix), strings.HasSuffix(n, valuesSuffix):
			table = n
		case strings.HasPrefix(n, formatMarker):
			_, version, _ := strings.Cut(n[len(formatMarker):], ".")
			if v, err := strconv.ParseUint(version, 10, 32); err == nil && v > uint64(pebble.FormatNewest) {
				return fmt.Errorf("mvcc: database %s was written by a later version: upgrade this member", dir)
			}
		}
	}
	if marker != "" {
		_, manifest, _ := strings.Cut(marker[len(manifestMarker):], ".")
		return checkManifest(fs, fs.PathJoin(dir, manifest))
	}
	if table != "" {
		return corruptf("%s has tables, such as %s, and no file %s*", dir, table, manifestMarker)
	}
	return nil
}

// checkGeneration returns ErrCorrupt if the directory of the store's current Pebble database
// (generation) has been lost, so that the database is not recreated empty.
func (s *Store) checkGeneration(name string, marked bool) error {
	names, err := s.engine.fs.List(s.dir)
	if err != nil {
		return diskError("list", err)
	}
	if slices.Contains(names, name) {
		return nil
	}
	if i := slices.IndexFunc(names, isGeneration); marked || i >= 0 {
		return corruptf("%s has no directory %s", s.dir, name)
	}
	return nil
}

// tableFile is an open table. It reports a read error from the disk (EIO) as corruption, like a
// checksum mismatch.
type tableFile struct{ vfs.File }

// ReadAt implements io.ReaderAt.
func (f tableFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if errors.Is(err, syscall.EIO) {
		err = fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
	}
	return n, err
}
