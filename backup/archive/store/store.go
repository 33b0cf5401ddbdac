package store

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/kvd-io/kvd/backup/archive/target"
)

// Store holds files by name. Names are relative paths with slashes.
type Store interface {
	// Put stores a file of size bytes, which is read from content. A file of that name is replaced.
	Put(ctx context.Context, name string, content io.Reader, size int64) error
	// Get reads a file. The error is ErrMissing if there is none.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List calls fn with each file whose name begins with prefix, in any order.
	List(ctx context.Context, prefix string, fn func(File) error) error
	// Remove removes a file. It is no error if there is none.
	Remove(ctx context.Context, name string) error
	// Clean removes the leftovers of unfinished uploads that began before a time. List does not
	// show them, but they use space.
	Clean(ctx context.Context, before time.Time) error
}

// File is what List tells.
type File struct {
	Name string
	Size int64
}

// ErrMissing means that there is no file of a name.
var ErrMissing = fs.ErrNotExist

// UnreadableError is returned by List after it has listed everything except some directories.
type UnreadableError struct {
	Directories []string
	// Err is the error of the first directory.
	Err error
}

func (e *UnreadableError) Error() string { return e.Err.Error() }
func (e *UnreadableError) Unwrap() error { return e.Err }

// Open opens the store of a target. It looks at the place only as far as needed to say what is
// wrong with it.
func Open(ctx context.Context, t target.Target) (Store, error) {
	if t.Directory != "" {
		return openDirectory(t.Directory)
	}
	b, err := openBucket(ctx, t, defaultTiming)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// checkName refuses names that would leave the target.
func checkName(name string) error {
	if name == "" || path.IsAbs(name) || path.Clean(name) != name || name == ".." || strings.HasPrefix(name, "../") {
		return fmt.Errorf("%q is not a valid name for a backup file", name)
	}
	return nil
}
