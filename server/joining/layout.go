package joining

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/shard/manager"
)

// Directories in the data directory. Each tenant's directory also has a PlacementDir.
const (
	RaftDir      = "raft"
	PlacementDir = "placement"
)

// WALDir returns the absolute path of --wal-dir, or "" if that flag is not set. Without the flag,
// the write-ahead log is stored with the other files of the Raft log.
func WALDir(cfg *config.Config) (string, error) {
	if cfg.WALDir == "" {
		return "", nil
	}
	dir, err := filepath.Abs(cfg.WALDir)
	if err != nil {
		return "", fmt.Errorf("--wal-dir: %w", err)
	}
	return dir, nil
}

// LogUsed reports whether a data directory's Raft log has been used. That is the case if a store
// exists, because the stores are created after the log.
func LogUsed(dir string) (bool, error) {
	stores, err := Exists(filepath.Join(dir, PlacementDir))
	started, startedErr := manager.AnyStarted(filepath.Join(dir, manager.Dir))
	return stores || started, errors.Join(err, startedErr)
}

// Exists reports whether a file or directory exists.
func Exists(path string) (bool, error) {
	_, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
