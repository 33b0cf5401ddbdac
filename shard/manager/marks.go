package manager

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// disk is the directory of a member's replicas. It has one store per replica, and marker files that
// record which replicas were started or removed. The marker files outlive the stores.
type disk struct{ dir string }

// Dir is the subdirectory of the data directory that holds the replicas.
const Dir = "shards"

const (
	markStarted = "started"
	markRemoved = "removed"
	markKept    = "kept"
)

func openDisk(dir string) (*disk, error) {
	d := &disk{dir: dir}
	for _, path := range []string{d.dir, d.marks()} {
		if err := os.MkdirAll(path, 0o700); err != nil {
			return nil, fmt.Errorf("create directory of the shards: %w", err)
		}
	}
	// Also sync the parent directory. Otherwise a crash could lose the directory entry of dir, and
	// with it all stores. If the shards belong to a tenant, no other code syncs that directory.
	return d, errors.Join(diskutil.SyncDir(dir), diskutil.SyncDir(filepath.Dir(dir)))
}

func (d *disk) marks() string { return filepath.Join(d.dir, "marks") }

// store returns the directory of a replica's store. The initial store of a split's child is moved
// there once it is complete.
func (d *disk) store(shard, replica uint64) string { return StoreDir(d.dir, shard, replica) }

// StoreDir is the directory of a replica's store below Config.Dir.
func StoreDir(dir string, shard, replica uint64) string {
	return filepath.Join(dir, fmt.Sprintf("%d-%d", shard, replica))
}

// Stored calls fn with each replica below Config.Dir that has a store and is not being removed.
func Stored(dir string, fn func(shard, replica uint64)) error {
	d := &disk{dir: dir}
	found, err := d.stores()
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for p := range found {
		if removed, err := d.marked(p.shard, p.replica, markRemoved); err != nil {
			return err
		} else if !removed {
			fn(p.shard, p.replica)
		}
	}
	return err
}

// AnyStarted reports whether any replica below Config.Dir was ever started.
func AnyStarted(dir string) (bool, error) {
	marks, err := os.ReadDir((&disk{dir: dir}).marks())
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return slices.ContainsFunc(marks, func(e fs.DirEntry) bool { return filepath.Ext(e.Name()) == "."+markStarted }), err
}

// stores lists the replicas that have a store.
func (d *disk) stores() (map[replicaID]bool, error) {
	entries, err := os.ReadDir(d.dir)
	if err != nil {
		return nil, fmt.Errorf("read directory of the shards: %w", err)
	}
	found := map[replicaID]bool{}
	for _, e := range entries {
		if p, ok := replicaOf(e.Name()); ok {
			found[p] = true
		}
	}
	return found, nil
}

// replicaOf parses the name of a store directory.
func replicaOf(name string) (p replicaID, ok bool) {
	n, err := fmt.Sscanf(name, "%d-%d", &p.shard, &p.replica)
	return p, err == nil && n == 2 && filepath.Base(StoreDir("", p.shard, p.replica)) == name
}

// removeStore removes a replica's store. If the process crashes meanwhile, the manager finds the
// remaining files after the restart.
func (d *disk) removeStore(shard, replica uint64) error {
	if err := os.RemoveAll(d.store(shard, replica)); err != nil {
		return fmt.Errorf("remove the store of replica %d of shard %d: %w", replica, shard, err)
	}
	return diskutil.SyncDir(d.dir)
}

func (d *disk) hasStore(shard, replica uint64) (bool, error) {
	return exists(d.store(shard, replica))
}

// makeStore creates the directory for an empty store. If a non-empty store is already there, such
// as the initial store of a split's child, it does nothing. That store is already durable, and
// another sync would delay waiting requests.
func (d *disk) makeStore(shard, replica uint64) error {
	if seed, err := os.ReadDir(d.store(shard, replica)); err == nil && len(seed) > 0 {
		return nil
	}
	if err := os.MkdirAll(d.store(shard, replica), 0o700); err != nil {
		return fmt.Errorf("create directory of replica %d of shard %d: %w", replica, shard, err)
	}
	return diskutil.SyncDir(d.dir)
}

func (d *disk) mark(shard, replica uint64, what string) string {
	return filepath.Join(d.marks(), fmt.Sprintf("%d-%d.%s", shard, replica, what))
}

func (d *disk) marked(shard, replica uint64, what string) (bool, error) {
	return exists(d.mark(shard, replica, what))
}

func (d *disk) setMark(shard, replica uint64, what string) error {
	if err := diskutil.WriteAtomically(d.mark(shard, replica, what), nil); err != nil {
		return fmt.Errorf("mark replica %d of shard %d as %s: %w", replica, shard, what, err)
	}
	return nil
}

func exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
