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

	"github.com/kvd-io/kvd/internal/pebblemem"
)

// Damage returns what was first found damaged in the store; nil for nothing. A damaged store goes
// on: what can be read is right, and what cannot ends in ErrCorrupt. But it throws no history away
// any more, and nobody knows what else is lost: it is to be replaced.
func (s *Store) Damage() error {
	if p := s.damage.Load(); p != nil {
		return *p
	}
	return nil
}

// harm notes that something of the store cannot be read, and tells so once.
func (s *Store) harm(err error) {
	if !s.damage.CompareAndSwap(nil, &err) {
		return
	}
	e := s.engine
	e.log.Error("a store is damaged", zap.String("dir", s.dir), zap.Error(err))
	switch {
	case s.seed.Load():
		// Whoever makes it is told.
	case e.opts.OnDamage != nil:
		e.opts.OnDamage(s.dir, err)
	case e.opts.OnFailure != nil:
		e.failOnce.Do(func() { e.opts.OnFailure(err) })
	}
}

// backgroundError takes in what went wrong in pebble's background work. A compaction that meets
// damage leaves everything as it was.
func (s *Store) backgroundError(err error) {
	switch err = diskError("background work", err); {
	case errors.Is(err, ErrCorrupt):
		s.harm(err)
	case errors.Is(err, syscall.ENOSPC):
		// Pebble has thrown away what it had written, and tries again: package scarce makes it wait
		// for room.
	case errors.Is(err, pebble.ErrCancelledCompaction):
		// A sweep has excised rows within the bounds of a running flush. Pebble flushes again.
	case errors.Is(err, os.ErrNotExist):
		s.fail(fmt.Errorf("%w: %w", ErrCorrupt, err))
	default:
		s.fail(err)
	}
}

// openDB opens a database. What is wrong with its files is an ErrCorrupt; what the member lacks,
// such as file descriptors, room or permission, is not.
func openDB(fs vfs.FS, dir string, opts *pebble.Options) (db *pebble.DB, err error) {
	names, err := fs.List(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, diskError("list "+dir, err)
	}
	if err := checkFiles(fs, dir, names); err != nil {
		return nil, err
	}
	defer func() {
		// Nobody promises that pebble takes every manifest that has the right checksums.
		if r := recover(); r != nil {
			db, err = nil, corruptf("open database %s: %v", dir, r)
		}
	}()
	if db, err = pebble.Open(dir, opts); err != nil {
		return nil, openError(dir, err)
	}
	if err := pebblemem.CloseLogWriter(db); err != nil {
		return nil, errors.Join(diskError("close the log of "+dir, err), db.Close())
	}
	if err := checkValues(fs, dir, db); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return db, nil
}

// openError tells damage from what the member lacks.
func openError(dir string, err error) error {
	err = diskError("open database "+dir, err)
	if errors.Is(err, ErrCorrupt) || slices.ContainsFunc(lacking, func(e syscall.Errno) bool { return errors.Is(err, e) }) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrCorrupt, err)
}

// lacking are errors of the operating system that say nothing of the files.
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

// checkFiles looks at the files of a database before pebble does. Where the marker of the manifest
// is missing pebble would begin anew, and remove the rest. A format of a later version is no
// damage.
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

// checkGeneration refuses to begin anew where the generation in use has gone.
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

// tableFile is an open table. Blocks that the disk cannot read count as damage of the table, as
// those do that it reads wrongly.
type tableFile struct{ vfs.File }

// ReadAt implements io.ReaderAt.
func (f tableFile) ReadAt(p []byte, at int64) (int, error) {
	n, err := f.File.ReadAt(p, at)
	if errors.Is(err, syscall.EIO) {
		err = fmt.Errorf("%w: %w", pebble.ErrCorruption, err)
	}
	return n, err
}
