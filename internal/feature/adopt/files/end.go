package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/internal/disk/durable"
)

// ErrConverted is returned by Undo without force if the kvd cluster may have accepted writes.
var ErrConverted = errors.New("this member already has the converted data, so kvd may have accepted writes")

// Undo deletes kvd's files and lets etcd start on the directory again. It returns false if etcd
// could already start.
func Undo(path string, force bool) (changed bool, err error) {
	d, err := Open(path)
	if err != nil {
		return false, err
	}
	defer d.Close()
	switch {
	case d.Stage == Unrelated:
		return false, fmt.Errorf("data directory %q has no etcd files to return to: "+
			"it was not adopted from etcd, or kvctl adopt finish has deleted them", path)
	case d.Stage == Etcd:
		return false, d.removeLeftovers()
	case !force && (d.Stage == Converted || d.Record.Plan != nil):
		return false, ErrConverted
	}
	store, err := datadir.Lock(path)
	if err != nil {
		return false, err
	}
	defer func() { _ = store.Close() }() // only releases the lock
	// Give up the fence first. After an interruption, the member must not build the same plan again
	// and rejoin its cluster with an empty Raft log.
	if err := d.save(Record{WALDir: d.Record.WALDir}); err != nil {
		return false, err
	}
	if err := store.Erase(); err != nil {
		return false, err
	}
	if wal := d.Record.WALDir; wal != "" {
		if err := errors.Join(os.RemoveAll(filepath.Join(wal, LogName)), durable.SyncDir(wal)); err != nil {
			return false, err
		}
	}
	if err := exchange(d.join(memberName), d.join(keptName)); err != nil {
		return false, err
	}
	return true, d.removeLeftovers()
}

// removeLeftovers removes the files of a conversion from a directory in the stage Etcd.
func (d *Dir) removeLeftovers() error {
	if err := os.Remove(d.join(keptName)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(os.RemoveAll(d.join(workName)), durable.SyncDir(d.path))
}

// Kept reports whether a kvd member's data directory has files that Finish would delete.
func Kept(path string) bool {
	return slices.ContainsFunc([]string{keptName, filepath.Join(workName, recordName)}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(path, name))
		return err == nil
	})
}

// Finish deletes etcd's files from the directory of a member, which may be running. It returns
// false if there were none.
func Finish(path string) (changed bool, err error) {
	d, err := Open(path)
	if err != nil {
		return false, err
	}
	defer d.Close()
	if d.Stage == Etcd || d.Stage == Fenced {
		return false, fmt.Errorf("data directory %q has not been converted, and etcd's files are its only data: "+
			"start kvd with --adopt-etcd on every member first", path)
	}
	stamp, err := datadir.Look(path)
	switch {
	case err != nil:
		return false, err
	case stamp == nil:
		return false, fmt.Errorf("%q is not the data directory of a kvd member", path)
	case !Kept(path):
		return false, nil
	case len(stamp.PeerURLs) == 0: // a member records them once it has caught up
		return false, fmt.Errorf("the member of data directory %q has not joined its cluster yet: start it, and wait until it is ready", path)
	}
	if d.Stage == Converted {
		// Rename first, so that Undo never returns to partly deleted files.
		if err := d.save(d.Record); err != nil {
			return false, err
		}
		if err := errors.Join(os.Rename(d.join(keptName), d.join(workName, deletedName)), durable.SyncDir(path)); err != nil {
			return false, err
		}
	}
	if err := errors.Join(removeEtcdWAL(d.Record.WALDir), os.RemoveAll(d.join(workName, deletedName))); err != nil {
		return false, err
	}
	return true, errors.Join(os.RemoveAll(d.join(workName)), durable.SyncDir(path))
}

// removeEtcdWAL deletes etcd's log files, preallocated files and repair copies from --wal-dir.
func removeEtcdWAL(dir string) error {
	if dir == "" {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("read etcd's --wal-dir: %w", err)
	}
	for _, e := range entries {
		for _, pattern := range []string{"*-*.wal", "*-*.wal.broken", "[01].tmp"} {
			if match, _ := filepath.Match(pattern, e.Name()); match { // the patterns are valid
				err = errors.Join(err, os.Remove(filepath.Join(dir, e.Name())))
			}
		}
	}
	return errors.Join(err, durable.SyncDir(dir))
}
