package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// directory is a Store that keeps its files under a directory of the file system.
type directory struct{ root string }

// partPrefix is the name prefix of a temporary file that is still being written.
const partPrefix = ".part-"

func openDirectory(root string) (Store, error) {
	info, err := os.Stat(root)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("there is no directory %s here: create it, or mount its volume", root)
	}
	if err != nil {
		return nil, fmt.Errorf("open the backup: %w", err)
	}
	if !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", root)
	}
	return &directory{root: root}, nil
}

func (d *directory) path(name string) (string, error) {
	if err := checkName(name); err != nil {
		return "", err
	}
	return filepath.Join(d.root, filepath.FromSlash(name)), nil
}

// Put implements Store.
func (d *directory) Put(ctx context.Context, name string, content io.Reader, size int64) (err error) {
	defer func() { err = explainReadOnly(err) }()
	path, err := d.path(name)
	if err != nil {
		return err
	}
	dir := filepath.Dir(path)
	if err := d.makeDir(dir); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, partPrefix+"*")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(), os.Remove(f.Name()))
		}
	}()
	n, err := io.Copy(f, reading{ctx, content})
	if err == nil && size >= 0 && n != size {
		err = fmt.Errorf("%s has %d bytes, not %d", name, n, size)
	}
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), diskutil.SyncDir(dir))
}

// explainReadOnly adds the most likely cause to the error of a read-only file system. The operator
// sees a writable directory, because the packaged unit changes the mounts only for the service.
func explainReadOnly(err error) error {
	if errors.Is(err, syscall.EROFS) {
		return fmt.Errorf("%w; if kvd runs under systemd, add the directory to ReadWritePaths= of its unit and restart it", err)
	}
	return err
}

// makeDir creates dir and its missing parents below the root directory. It fails if the root itself
// does not exist.
func (d *directory) makeDir(dir string) error {
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	above := filepath.Dir(dir)
	if dir == d.root || len(above) < len(d.root) {
		return fmt.Errorf("the directory %s no longer exists", d.root)
	}
	if err := d.makeDir(above); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return diskutil.SyncDir(above)
}

// Get implements Store.
func (d *directory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	path, err := d.path(name)
	if err != nil {
		return nil, err
	}
	return os.Open(path)
}

// List implements Store.
func (d *directory) List(ctx context.Context, prefix string, fn func(File) error) error {
	return d.walk(ctx, prefix, func(name string, info fs.FileInfo) error {
		if strings.HasPrefix(info.Name(), ".") {
			return nil
		}
		return fn(File{Name: name, Size: info.Size()})
	})
}

// maxDepth limits the depth of a directory walk, which follows symbolic links and could otherwise
// loop.
const maxDepth = 4

// walk calls fn with each regular file whose name begins with prefix. It continues after unreadable
// directories, and reports them at the end.
func (d *directory) walk(ctx context.Context, prefix string, fn func(string, fs.FileInfo) error) error {
	var unreadable UnreadableError
	var visit func(dir string, depth int) error
	visit = func(dir string, depth int) error {
		skip := func(err error) error {
			if dir == "" {
				return err
			}
			if passed(err) != nil {
				unreadable.Directories = append(unreadable.Directories, strings.TrimSuffix(dir, "/"))
				unreadable.Err = cmp.Or(unreadable.Err, err)
			}
			return nil
		}
		entries, err := os.ReadDir(filepath.Join(d.root, dir))
		if err != nil {
			return skip(err)
		}
		for _, entry := range entries {
			name := dir + entry.Name()
			if !strings.HasPrefix(name, prefix) && !strings.HasPrefix(prefix, name+"/") {
				continue
			}
			info, err := os.Stat(filepath.Join(d.root, name))
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case passed(err) != nil && entry.Type()&fs.ModeSymlink == 0:
				return skip(err)
			case err != nil: // removed meanwhile, or a broken link
				continue
			case info.IsDir() && depth < maxDepth:
				err = visit(name+"/", depth+1)
			case info.Mode().IsRegular() && strings.HasPrefix(name, prefix):
				err = fn(name, info)
			}
			if err != nil {
				return err
			}
		}
		return nil
	}
	if err := visit("", 0); err != nil || unreadable.Err == nil {
		return err
	}
	return &unreadable
}

// Remove implements Store. It also removes the directories that become empty.
func (d *directory) Remove(_ context.Context, name string) error {
	path, err := d.path(name)
	if err != nil {
		return err
	}
	if err := os.Remove(path); err != nil {
		return passed(err)
	}
	// Remove the parent directories that are now empty, but not symbolic links. os.Remove fails on
	// a directory that is not empty.
	for dir := filepath.Dir(filepath.FromSlash(name)); dir != "."; dir = filepath.Dir(dir) {
		path := filepath.Join(d.root, dir)
		if info, err := os.Lstat(path); err != nil || !info.IsDir() || os.Remove(path) != nil {
			break
		}
	}
	return nil
}

// Clean implements Store.
func (d *directory) Clean(ctx context.Context, before time.Time) error {
	err := d.walk(ctx, "", func(name string, info fs.FileInfo) error {
		if !strings.HasPrefix(info.Name(), partPrefix) || !info.ModTime().Before(before) || !ownDirectory.MatchString(name) {
			return nil
		}
		return passed(os.Remove(filepath.Join(d.root, name)))
	})
	if unreadable := (*UnreadableError)(nil); errors.As(err, &unreadable) {
		return nil
	}
	return err
}

// ownDirectory matches the paths of files in a timeline's log and base directories. Clean does not
// touch files anywhere else.
var ownDirectory = regexp.MustCompile(`^[0-9a-f]+-[0-9]+/(log|base)/[^/]+$`)

// passed returns nil if err says that a file does not exist, for example because it was removed
// concurrently. It returns other errors unchanged.
func passed(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// reading is a reader that fails once its context is done.
type reading struct {
	ctx context.Context
	r   io.Reader
}

func (r reading) Read(b []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(b)
}
