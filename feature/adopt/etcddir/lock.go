package etcddir

import (
	"errors"
	"fmt"
	"os"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"golang.org/x/sys/unix"
)

// ErrRunning means that another process holds the locks of a directory.
var ErrRunning = errors.New("etcd is running")

// Lock keeps etcd from using a directory. It remains in effect if the files are renamed.
type Lock struct{ files []*os.File }

// Acquire takes the locks that etcd holds while it runs. It fails with ErrRunning if they are held.
func Acquire(p Paths) (*Lock, error) {
	l := &Lock{}
	err := l.acquire(p)
	if err == nil {
		return l, nil
	}
	l.Release()
	if errors.Is(err, unix.EWOULDBLOCK) || errors.Is(err, fileutil.ErrLocked) {
		return nil, fmt.Errorf("%w on %s, or another process has locked its files: stop that process first", ErrRunning, p.Member)
	}
	return nil, fmt.Errorf("lock etcd's files: %w", err)
}

// acquire opens the files for writing only because exclusive locks require it.
func (l *Lock) acquire(p Paths) error {
	db, err := os.OpenFile(p.database(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	l.files = append(l.files, db)
	if err := unix.Flock(int(db.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	// etcd releases the database while it replaces the file, but always holds a WAL file.
	segments, err := listSegments(p.wal())
	if err != nil {
		return err
	}
	for _, s := range segments {
		f, err := fileutil.TryLockFile(s.path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		l.files = append(l.files, f.File)
	}
	return nil
}

// Release releases the locks. It may be called more than once.
func (l *Lock) Release() {
	for _, f := range l.files {
		_ = f.Close() // ignore the error: nothing was written
	}
	l.files = nil
}
