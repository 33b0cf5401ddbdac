package manager

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A recovery from a loss of quorum replaces shards with new ones that have a single replica. The
// manager does not retire a store that the recovery has marked as kept, until it is released.

// Keep marks a store below Config.Dir as kept. No manager may be running there.
func Keep(dir string, k *kvdpb.KeptStore) error {
	b, err := proto.Marshal(k)
	if err != nil {
		return err
	}
	return diskutil.WriteAtomically((&disk{dir: dir}).mark(k.Shard, k.Replica, markKept), b)
}

// Kept returns the argument with which Keep has marked a store, or nil.
func Kept(dir string, shard, replica uint64) (*kvdpb.KeptStore, error) {
	b, err := os.ReadFile((&disk{dir: dir}).mark(shard, replica, markKept))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	k := &kvdpb.KeptStore{}
	if err = errors.Join(err, proto.Unmarshal(b, k)); err != nil {
		return nil, fmt.Errorf("read the mark of replica %d of shard %d: %w", replica, shard, err)
	}
	return k, nil
}

// setAsideKept moves the kept stores out of the stores that the manager has found.
func (m *Manager) setAsideKept() error {
	m.mu.kept = map[replicaID]*kvdpb.KeptStore{}
	for p := range m.mu.found {
		k, err := Kept(m.disk.dir, p.shard, p.replica)
		if err != nil {
			return err
		}
		if k != nil {
			m.mu.kept[p] = k
			delete(m.mu.found, p)
		}
	}
	return nil
}

// ReleaseKept retires the kept stores that are no longer needed, and reports whether any are left.
// A store that is still there after a restart is kept again.
func (m *Manager) ReleaseKept(needed func(*kvdpb.KeptStore) bool) (left bool) {
	defer m.Wake()
	m.mu.Lock()
	defer m.mu.Unlock()
	for p, k := range m.mu.kept {
		if !needed(k) {
			m.mu.found[p] = true
			delete(m.mu.kept, p)
		}
	}
	return len(m.mu.kept) > 0
}
