package mvcc

import (
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// The files of up to fileCheckStores stores are checked per fileCheckInterval, so that
	// thousands of idle stores stay cheap.
	fileCheckInterval = 2 * time.Second
	fileCheckStores   = 128
	// lostDirectoryPause slows down Pebble's endless retries of a flush into a missing directory.
	lostDirectoryPause = time.Second
)

// fileCheckLoop finds the stores whose files another program has removed.
func (k *background) fileCheckLoop() {
	var due []*Store
	for timeutil.Sleep(k.ctx, fileCheckInterval) {
		if len(due) == 0 {
			due = k.engine.stores()
		}
		n := min(len(due), fileCheckStores)
		for _, s := range due[:n] {
			s.checkLostFiles()
		}
		due = due[n:]
	}
}

// checkLostFiles marks a store that has lost files as damaged. A store without its manifest also
// rejects writes, because it can no longer make them durable.
func (s *Store) checkLostFiles() {
	g, err := s.acquire()
	if err != nil {
		return
	}
	defer g.release()
	switch loss := g.files.Check(); {
	case len(loss) == 0:
	case loss.Only(tableSuffix, valuesSuffix):
		s.reportCorruption(corruptf("%s", loss))
	default:
		s.fail(corruptf("%s", loss))
	}
}

// fileResized marks the store as damaged, and returns the error for a file of the wrong size.
// It is not Pebble's corruption error, which is fatal for blob files (valuesFile).
func (s *Store) fileResized(cause error) error {
	err := fmt.Errorf("%w: %w", ErrCorrupt, cause)
	s.reportCorruption(err)
	return err
}

// storeFS marks a store as failed when a write finds its directory missing. As with other
// corruption, the remaining stores keep running. It also tracks open files for [Engine.Discard].
type storeFS struct {
	vfs.FS
	store *Store
	dir   string
}

// Open implements vfs.FS.
func (f storeFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if !isDataFile(name) {
		return f.FS.Open(name, opts...)
	}
	return f.store.openFiles.open(f.FS, name, opts...)
}

// Create implements vfs.FS.
func (f storeFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if !diskfs.IsMissing(err) || f.PathDir(name) != f.dir {
		return file, err
	}
	err = fmt.Errorf("%w: %w", ErrCorrupt, err)
	f.store.fail(err)
	select {
	case <-f.store.closing:
	case <-time.After(lostDirectoryPause):
	}
	return nil, err
}
