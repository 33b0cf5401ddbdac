package files

import (
	"crypto/rand"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/internal/disk/durable"
	"github.com/kvd-io/kvd/internal/feature/adopt"
)

const (
	memberName   = "member"
	keptName     = "etcd-member"
	workName     = "adoption"
	recordName   = "state.json"
	snapshotName = "snapshot.db"
	// deletedName is the name of etcd's data in the work directory while Finish deletes it.
	deletedName = "deleted"
	stampName   = "kvd.json"
	// LogName is the subdirectory that kvd creates in --wal-dir.
	LogName = "log"
)

// Stage says how far the conversion of a data directory has come.
type Stage int

const (
	// Unrelated means that the directory is missing, or has no files of etcd.
	Unrelated Stage = iota
	// Etcd means that etcd can start on the directory.
	Etcd
	// Fenced means that neither etcd nor a kvd without --adopt-etcd can start on the directory.
	Fenced
	// Converted means that the directory belongs to a kvd member, and still has etcd's files.
	Converted
)

// Look returns the stage of a data directory, and changes nothing.
func Look(path string) (Stage, error) {
	var failed error
	find := func(name string) (found, isDir bool) {
		info, err := os.Stat(filepath.Join(path, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
			failed = err
		}
		return err == nil, err == nil && info.IsDir()
	}
	_, member := find(memberName)
	_, kept := find(keptName)
	stamped, _ := find(stampName)
	switch {
	case failed != nil:
		return Unrelated, fmt.Errorf("read data directory: %w", failed)
	case member && kept:
		return Unrelated, fmt.Errorf("data directory %q contains two etcd members, %q and %q: move one of them to a separate directory",
			path, memberName, keptName)
	case member && !stamped:
		return Etcd, nil
	case kept && !stamped:
		return Fenced, nil
	case kept:
		return Converted, nil
	}
	return Unrelated, nil
}

// Record is the durable state of a conversion.
type Record struct {
	// Fence is the ID of the fence. It is 0 once an undo has begun.
	Fence uint64 `json:"fence"`
	// WALDir is the absolute path of --wal-dir, if that flag is set.
	WALDir string `json:"wal_dir,omitempty"`
	// Plan is set while the snapshot file is complete and the store is not.
	Plan *adopt.Plan `json:"plan,omitempty"`
}

// Dir is a data directory that is locked against other conversions, Undo and Finish.
type Dir struct {
	path  string
	lock  *os.File
	Stage Stage
	// Record is the stored record. It is empty in the stage Etcd.
	Record Record
}

// Open locks a data directory and reads its state. It changes nothing.
func Open(path string) (*Dir, error) {
	lock, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open data directory: %w", err)
	}
	d := &Dir{path: path, lock: lock}
	if err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		err = fmt.Errorf("data directory %q is in use by another process", path)
	} else if err != nil {
		err = fmt.Errorf("lock data directory %q: %w", path, err)
	} else {
		err = d.read()
	}
	if err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func (d *Dir) read() (err error) {
	if d.Stage, err = Look(d.path); err != nil || d.Stage == Etcd {
		return err // a record in etcd's directory is left over from an earlier attempt
	}
	path := d.join(workName, recordName)
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &d.Record)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// Close releases the lock.
func (d *Dir) Close() { _ = d.lock.Close() } // nothing was written to the handle

func (d *Dir) join(elem ...string) string { return filepath.Join(d.path, filepath.Join(elem...)) }

// EtcdMember returns the current path of etcd's directory "member".
func (d *Dir) EtcdMember() string {
	if d.Stage == Etcd {
		return d.join(memberName)
	}
	return d.join(keptName)
}

// Snapshot returns the path of the snapshot file that the store is built from.
func (d *Dir) Snapshot() string { return d.join(workName, snapshotName) }

func (d *Dir) save(r Record) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(d.join(workName), 0o700); err != nil {
		return err
	}
	if err := durable.WriteFile(d.join(workName, recordName), append(text, '\n')); err != nil {
		return err
	}
	d.Record = r
	return durable.SyncDir(d.path)
}

// Fence durably keeps etcd from starting on the directory. It keeps the ID of an existing fence.
func (d *Dir) Fence(walDir string) error {
	if d.Record.Fence == 0 {
		var id [8]byte
		_, _ = rand.Read(id[:]) // never fails
		if err := d.save(Record{Fence: binary.BigEndian.Uint64(id[:]) | 1, WALDir: walDir}); err != nil {
			return err
		}
	}
	member, kept := d.join(memberName), d.join(keptName)
	if d.Stage == Etcd {
		if err := os.WriteFile(kept, nil, 0o600); err != nil {
			return err
		}
		if err := exchange(kept, member); err != nil {
			return err
		}
		d.Stage = Fenced
	}
	// The marker file is missing if the file system cannot exchange names.
	marker, err := os.OpenFile(member, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(marker.Sync(), marker.Close(), durable.SyncDir(d.path))
}

// exchange gives the directory dir the name of the regular file marker. If the file system can, it
// gives marker the directory's name in the same step. Otherwise it removes marker.
func exchange(marker, dir string) error {
	if swap(marker, dir) == nil {
		return nil
	}
	if err := os.Remove(marker); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.Rename(dir, marker)
}

// StorePlan records a plan. The plan's snapshot file must be durable.
func (d *Dir) StorePlan(plan *adopt.Plan) error {
	r := d.Record
	r.Plan = plan
	return d.save(r)
}

// DiscardPlan removes the plan and its snapshot file.
func (d *Dir) DiscardPlan() error {
	if d.Record.Plan != nil {
		if err := d.StorePlan(nil); err != nil {
			return err
		}
	}
	return os.RemoveAll(d.Snapshot())
}
