package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strings"
	"time"

	"github.com/kvd-io/kvd/config/backuptarget"
)

// Store holds files by name. Names are relative paths with slashes.
type Store interface {
	// Put stores a file of size bytes, which it reads from content. It replaces an existing file
	// with the same name. If size is negative, the file ends where content returns io.EOF.
	Put(ctx context.Context, name string, content io.Reader, size int64) error
	// Get opens a file for reading. It returns ErrMissing if the file does not exist.
	Get(ctx context.Context, name string) (io.ReadCloser, error)
	// List calls fn with each file whose name begins with prefix, in any order.
	List(ctx context.Context, prefix string, fn func(File) error) error
	// Remove removes a file. It succeeds if the file does not exist.
	Remove(ctx context.Context, name string) error
	// Clean removes the leftovers of unfinished uploads that began before the given time. List does
	// not show these leftovers, but they use space.
	Clean(ctx context.Context, before time.Time) error
}

// Estimated is an optional interface of the content of a file whose size is unknown. It lets a
// bucket upload a large file in equal parts.
//
// Without it, the parts grow after 64 GiB, which some servers reject.
type Estimated interface {
	// EstimatedSize returns the expected size in bytes, or 0.
	EstimatedSize() int64
}

// File describes a stored file, as reported by List.
type File struct {
	Name string
	Size int64
}

// ErrMissing means that the requested file does not exist.
var ErrMissing = fs.ErrNotExist

// UnreadableError is returned by List if some directories could not be read. All other files have
// been listed.
type UnreadableError struct {
	Directories []string
	// Err is the error from the first directory that could not be read.
	Err error
}

func (e *UnreadableError) Error() string { return e.Err.Error() }
func (e *UnreadableError) Unwrap() error { return e.Err }

// Open returns the Store for a backup target. It makes only a minimal check that the directory or
// bucket is accessible, so that it can report what is wrong.
func Open(ctx context.Context, t backuptarget.Target) (Store, error) {
	if t.Directory != "" {
		return openDirectory(t.Directory)
	}
	b, err := openBucket(ctx, t, defaultTiming)
	if err != nil {
		return nil, err
	}
	return b, nil
}

// checkName rejects invalid file names, such as those that point outside the backup target.
func checkName(name string) error {
	if name == "" || path.IsAbs(name) || path.Clean(name) != name || name == ".." || strings.HasPrefix(name, "../") {
		return fmt.Errorf("%q is not a valid name for a backup file", name)
	}
	return nil
}

// IsOutage reports whether an error means that the storage is unavailable, and so says nothing
// about a file. A later attempt may succeed.
func IsOutage(err error) bool { return errors.As(err, new(interface{ Transient() bool })) }
