package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// restoringName is the name of the marker file that shows that a restore has begun to fill the
// directory. Until the identity file is written, all data in the directory belongs to that restore.
const restoringName = "RESTORING"

// BeginRestore creates and locks a data directory for a restore from a snapshot. The directory must
// be missing or empty, or hold only an interrupted restore, whose data is then removed. kvd refuses
// to start on the directory until EndRestore is called.
func BeginRestore(path string) (*Dir, error) {
	if err := refuseUsed(path); err != nil {
		return nil, err
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	lock, err := takeLock(path)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock}
	// Another restore may have finished before the lock was taken.
	if err := refuseUsed(path); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	if err := errors.Join(d.clear(), diskutil.SyncDir(filepath.Dir(filepath.Clean(path)))); err != nil {
		return nil, errors.Join(fmt.Errorf("prepare data directory: %w", err), d.Close())
	}
	return d, nil
}

// EndRestore completes a restore: it durably writes the identity file and removes the restore
// marker. A member can then start on the directory.
func (d *Dir) EndRestore(s Identity) error {
	if err := d.WriteIdentity(s); err != nil {
		return err
	}
	if err := os.Remove(d.Join(restoringName)); err != nil {
		return fmt.Errorf("remove the mark of a restore: %w", err)
	}
	return diskutil.SyncDir(d.path)
}

// refuseUsed refuses a directory that holds anything but an interrupted restore.
func refuseUsed(path string) error {
	entries, err := os.ReadDir(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read data directory: %w", err)
	}
	restoring, foreign := false, ""
	for _, e := range entries {
		switch e.Name() {
		case identityName:
			return fmt.Errorf("data-dir %q not empty: it belongs to a member", path)
		case restoringName:
			restoring = true
		case lockName, "lost+found":
		default:
			foreign = e.Name()
		}
	}
	if foreign != "" && !restoring {
		return fmt.Errorf("data-dir %q not empty: it contains %q", path, foreign)
	}
	return nil
}

// clear writes the restore marker file, and removes the data that an interrupted restore left
// behind.
func (d *Dir) clear() error {
	if err := diskutil.WriteAtomically(d.Join(restoringName), nil); err != nil {
		return err
	}
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		// Remove only the files and subdirectories that hold a member's data.
		if slices.Contains(own, strings.TrimSuffix(e.Name(), ".tmp")) {
			if err := os.RemoveAll(d.Join(e.Name())); err != nil {
				return err
			}
		}
	}
	return diskutil.SyncDir(d.path)
}
