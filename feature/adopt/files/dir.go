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

	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/internal/diskutil"
)

const (
	memberName   = "member"
	keptName     = "etcd-member"
	workName     = "adoption"
	recordName   = "state.json"
	snapshotName = "snapshot.db"
	// undoneName is the name of the record once an undo has begun.
	undoneName = "undone.json"
	// trialName is the name of the file that a replay before the fence writes.
	trialName = "trial.db"
	// finishedName is the name of etcd's data while Finish deletes it. It is in the same directory
	// as keptName, so that relative symbolic links keep their targets.
	finishedName = "etcd-member.finished"
	identityName = "kvd.json"
	lockName     = "LOCK"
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
		if err != nil && !missing(err) {
			failed = err
		}
		return err == nil, err == nil && info.IsDir()
	}
	_, member := find(memberName)
	_, kept := find(keptName)
	stamped, _ := find(identityName)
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
	// Home identifies the data directory that was fenced. A copy of it has the same record.
	Home Place `json:"home"`
	// Claim is a random ID that is set before kvd creates its first file under a reserved name.
	// From then on, the files with such names are kvd's. The name of a file in WALDir repeats the
	// ID.
	Claim uint64 `json:"claim,omitempty"`
	// Plan is set while the snapshot file is complete and the store is not.
	Plan *plan.Plan `json:"plan,omitempty"`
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
	lock, err := lockDir("data directory", path)
	if err != nil {
		return nil, err
	}
	d := &Dir{path: path, lock: lock}
	if err := d.read(); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// lockDir locks a directory until the returned file is closed.
func lockDir(kind, path string) (*os.File, error) {
	lock, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", kind, err)
	}
	if err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB); err == nil {
		return lock, nil
	}
	_ = lock.Close() // nothing was written to the handle
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, fmt.Errorf("%s %q is in use by another process", kind, path)
	}
	return nil, fmt.Errorf("lock %s %q: %w", kind, path, err)
}

func (d *Dir) read() (err error) {
	if d.Stage, err = Look(d.path); err != nil || d.Stage == Etcd {
		return err // a record in etcd's directory is left over from an earlier attempt
	}
	d.Record, err = readRecord(d.path)
	return err
}

// readRecord returns the record of a data directory, which is empty if there is none.
func readRecord(dir string) (r Record, err error) {
	for _, name := range []string{recordName, undoneName} {
		path := filepath.Join(dir, workName, name)
		text, err := os.ReadFile(path)
		if missing(err) {
			continue
		}
		if err == nil {
			err = json.Unmarshal(text, &r)
		}
		if err != nil {
			return r, fmt.Errorf("read %s: %w", path, err)
		}
		if name == undoneName {
			r.Fence, r.Plan = 0, nil
		}
		break
	}
	return r, nil
}

func missing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !missing(err)
}

// remove deletes a file or an empty directory, if it exists.
func remove(path string) error {
	if err := os.Remove(path); !missing(err) {
		return err
	}
	return nil
}

func randomID() uint64 {
	var id [8]byte
	_, _ = rand.Read(id[:]) // never fails
	return binary.BigEndian.Uint64(id[:]) | 1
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

// Try calls replay with the path of a temporary file. The caller must call KeepTrial or
// DiscardTrial.
func (d *Dir) Try(replay func(file string) error) error {
	if err := os.MkdirAll(d.join(workName), 0o700); err != nil {
		return err
	}
	return replay(d.join(workName, trialName))
}

// KeepTrial makes the file of Try the snapshot file. StorePlan makes that change durable.
func (d *Dir) KeepTrial() error { return os.Rename(d.join(workName, trialName), d.Snapshot()) }

// TrialBytes returns the disk space that DiscardTrial would free in a data directory.
func TrialBytes(path string) (n int64) {
	for _, name := range []string{trialName, trialName + ".tmp"} {
		if info, err := os.Stat(filepath.Join(path, workName, name)); err == nil {
			n += info.Size()
		}
	}
	return n
}

// DiscardTrial leaves the directory as it was before Try, also if an earlier process called Try.
func (d *Dir) DiscardTrial() error {
	if d.Stage == Etcd && !ownsWork(d.path) {
		return nil
	}
	err := errors.Join(remove(d.join(workName, trialName)), remove(d.join(workName, trialName+".tmp")))
	_ = os.Remove(d.join(workName)) // fails if there is a record
	return err
}

func (d *Dir) save(r Record) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(d.join(workName), 0o700); err != nil {
		return err
	}
	if err := diskutil.WriteAtomically(d.join(workName, recordName), append(text, '\n')); err != nil {
		return err
	}
	d.Record = r
	return diskutil.SyncDir(d.path)
}

// Fence durably keeps etcd from starting on the directory. It keeps the ID of an existing fence.
func (d *Dir) Fence(walDir string) error {
	if d.Stage == Etcd {
		// The member may have waited for a long time since its first check.
		if err := Check(d.path, walDir); err != nil {
			return err
		}
	}
	if d.Record.Fence == 0 {
		r := d.Record
		r.Fence = randomID()
		if r.Claim == 0 {
			home, err := placeOf(d.path)
			if err != nil {
				return err
			}
			r.WALDir, r.Home = walDir, home
		}
		if err := d.save(r); err != nil {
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
	return errors.Join(marker.Sync(), marker.Close(), diskutil.SyncDir(d.path))
}

// exchange gives the directory dir the name of the regular file marker. If the file system can, it
// gives marker the directory's name in the same step. Otherwise it removes marker.
func exchange(marker, dir string) error {
	if swap(marker, dir) == nil {
		return nil
	}
	if err := remove(marker); err != nil {
		return err
	}
	return os.Rename(dir, marker)
}

// StorePlan records a plan. The plan's snapshot file must be durable.
func (d *Dir) StorePlan(plan *plan.Plan) error {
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
	return remove(d.Snapshot())
}
