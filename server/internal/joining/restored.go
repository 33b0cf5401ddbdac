package joining

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/server/config"
)

// restoredIdentity returns the identity of a directory that was restored from a snapshot, or nil
// for any other directory. The restore stores the bootstrap configuration in the directory, because
// the flags do not describe it.
func restoredIdentity(cfg *config.Config, stamp *datadir.Stamp) (*Identity, error) {
	birth, err := backup.ReadBirth(cfg.DataDir)
	if birth == nil || err != nil {
		return nil, err
	}
	switch {
	case birth.Cluster.ID != uint64(stamp.ClusterID):
		return nil, fmt.Errorf("data directory %q was restored for cluster %x but belongs to cluster %x",
			cfg.DataDir, birth.Cluster.ID, uint64(stamp.ClusterID))
	case birth.SeparateWAL != (cfg.WALDir != ""):
		return nil, fmt.Errorf("data directory %q: --wal-dir must be given to both the restore and the member, or to neither",
			cfg.DataDir)
	}
	_, err = os.Lstat(filepath.Join(cfg.DataDir, RaftDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("look for the raft log: %w", err)
	}
	return &Identity{
		Cluster: birth.Cluster.ID, Member: uint64(stamp.MemberID),
		Birth: birth.Cluster, Fresh: err != nil, Restored: true, Unverified: stamp.Name != cfg.Name,
	}, nil
}
