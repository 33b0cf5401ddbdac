package datadir

import (
	"errors"
	"io/fs"
	"os"
)

// Look returns the stamp of a directory, or nil if it has none or does not exist. It returns the
// same errors as Open, except for a directory in use. It changes nothing and takes no lock.
func Look(path string) (*Stamp, error) {
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if _, err := checkContents(path); err != nil {
		return nil, err
	}
	d := &Dir{path: path}
	if err := d.readStamp(); err != nil {
		return nil, err
	}
	return d.Stamp(), nil
}
