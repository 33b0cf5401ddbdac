package datadir

import (
	"errors"
	"io/fs"
	"os"
)

// Look reads a data directory's identity file without locking or changing the directory. It returns
// nil if the directory or the file does not exist. It returns the same errors as Open, except that
// it succeeds on a directory in use.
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
