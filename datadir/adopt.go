package datadir

import (
	"os"
	"strings"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// recoveryPrefix begins the names of the files of a recovery from a loss of quorum.
const recoveryPrefix = "recovery."

// Lock locks an existing data directory, whatever it contains. It is meant for the conversion of an
// etcd member, which calls Erase next.
func Lock(path string) (*Dir, error) {
	lock, err := takeLock(path)
	if err != nil {
		return nil, err
	}
	return &Dir{path: path, lock: lock}, nil
}

// Reserved reports whether kvd uses a name in a data directory, and etcd does not.
func Reserved(name string) bool {
	base := strings.TrimSuffix(name, ".tmp")
	return Owns(name) && base != certificatesName && base != etcdName || strings.HasPrefix(name, recoveryPrefix)
}

// Unlink deletes the lock file of a directory that kvd no longer uses. The caller must keep other
// processes from opening the directory.
func (d *Dir) Unlink() error { return os.Remove(d.Join(lockName)) }

// Erase deletes the identity file, and then everything else with a Reserved name, except the lock
// file. The caller must know that kvd has created these files.
func (d *Dir) Erase() error {
	if err := os.RemoveAll(d.Join(identityName)); err != nil {
		return err
	}
	d.identity.Store(nil)
	if err := diskutil.SyncDir(d.path); err != nil {
		return err
	}
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if name := e.Name(); Reserved(name) && name != lockName {
			if err := os.RemoveAll(d.Join(name)); err != nil {
				return err
			}
		}
	}
	return diskutil.SyncDir(d.path)
}
