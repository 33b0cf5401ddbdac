package datadir

import (
	"os"
	"strings"

	"github.com/kvd-io/kvd/internal/disk/durable"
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

// Erase deletes the identity file, and then all other data of the member and its tenants. It keeps
// the generated certificates, which etcd uses too.
func (d *Dir) Erase() error {
	if err := os.RemoveAll(d.Join(stampName)); err != nil {
		return err
	}
	d.stamp.Store(nil)
	if err := durable.SyncDir(d.path); err != nil {
		return err
	}
	entries, err := os.ReadDir(d.path)
	if err != nil {
		return err
	}
	for _, e := range entries {
		name := e.Name()
		if Owns(name) && name != lockName && name != certificatesName && name != etcdName || strings.HasPrefix(name, recoveryPrefix) {
			if err := os.RemoveAll(d.Join(name)); err != nil {
				return err
			}
		}
	}
	return durable.SyncDir(d.path)
}
