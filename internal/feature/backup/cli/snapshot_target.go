package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// saveTarget is a snapshot's destination: a file, or a directory in which kvctl generates a name.
type saveTarget struct {
	path      string
	directory bool
	// keep is how many snapshots stay in the directory, 0 for all.
	keep int
}

// newSaveTarget checks the target path before the download. The parameter limited is true if --keep
// is set. A path that does not exist is created as a directory if --keep is set or if the path ends
// with a separator.
func newSaveTarget(path string, keep int, limited bool) (saveTarget, error) {
	if limited && keep < 1 {
		return saveTarget{}, fmt.Errorf("--keep is %d: it must be at least 1", keep)
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) && (limited || strings.HasSuffix(path, string(filepath.Separator))) {
		if err := os.MkdirAll(path, 0o700); err != nil {
			return saveTarget{}, err
		}
		info, err = os.Stat(path)
	}
	directory := err == nil && info.IsDir()
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return saveTarget{}, err
	case limited && !directory:
		return saveTarget{}, fmt.Errorf("--keep requires a directory, but %s is not a directory", path)
	}
	return saveTarget{path: path, directory: directory, keep: keep}, nil
}

// create opens the temporary file for the download.
func (t saveTarget) create() (*os.File, error) {
	if t.directory {
		return os.CreateTemp(t.path, "snapshot-*.part")
	}
	return os.OpenFile(t.path+".part", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
}
