package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/internal/disk/durable"
)

// replacedDir is an old data directory that a restore is replacing. It is kept under another name
// until the new directory is complete.
type replacedDir struct {
	path, aside string
	dir         *datadir.Dir
}

// setAside renames the data directory at path by appending ".replaced", so that a restore can take
// its place. It returns nil if there is no data directory to replace. If an interrupted restore
// left a ".replaced" directory behind, that directory is removed now or after the restore succeeds.
func setAside(path string, discardTenants bool) (*replacedDir, error) {
	r := &replacedDir{path: path, aside: filepath.Clean(path) + ".replaced"}
	for _, dir := range []string{r.path, r.aside} {
		tenants, err := os.ReadDir(filepath.Join(dir, datadir.TenantsName))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if len(tenants) > 0 && !discardTenants {
			return nil, fmt.Errorf("cannot replace %s: it holds the data of tenants (%d), which a snapshot does not contain. "+
				"Back up the tenants first (docs/backup.md#back-up-all-tenants), then add --discard-tenants", dir, len(tenants))
		}
	}
	stamp, err := datadir.Look(path)
	if err != nil {
		return nil, err
	}
	if stamp == nil {
		if _, err := os.Stat(r.aside); err != nil {
			return nil, nil
		}
		return r, nil
	}
	if r.dir, err = datadir.Open(path); err != nil {
		return nil, err // for example, a running member has locked the directory
	}
	if err := os.RemoveAll(r.aside); err != nil {
		return nil, errors.Join(fmt.Errorf("remove the data replaced by an earlier restore: %w", err), r.dir.Close())
	}
	if err := r.rename(path, r.aside); err != nil {
		return nil, errors.Join(fmt.Errorf("set the data directory aside: %w", err), r.dir.Close())
	}
	return r, nil
}

// finish removes the old data directory if the restore succeeded (failure is nil). Otherwise it
// moves the old directory back to its original path.
func (r *replacedDir) finish(failure error) error {
	if r == nil {
		return failure
	}
	switch {
	case failure == nil:
		failure = os.RemoveAll(r.aside)
	case r.dir == nil: // keep r.path: its content may not belong to this restore
		failure = fmt.Errorf("%w (the data from before an earlier, incomplete restore is in %s)", failure, r.aside)
	default:
		err := os.RemoveAll(r.path)
		if err == nil {
			err = r.rename(r.aside, r.path)
		}
		failure = errors.Join(failure, err)
	}
	if r.dir != nil {
		failure = errors.Join(failure, r.dir.Close())
	}
	return failure
}

func (r *replacedDir) rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(r.aside))
}
