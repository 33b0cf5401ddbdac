package files

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/diskutil"
)

// walNames lists what a kvd member creates in --wal-dir.
var walNames = []string{"log", datadir.BallastName}

// Place identifies a directory. It has no device number, because a reboot can change that number.
type Place struct {
	Path  string `json:"path"`
	Inode uint64 `json:"inode"`
}

func placeOf(dir string) (Place, error) {
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return Place{}, fmt.Errorf("read %s: %w", dir, err)
	}
	path, err := filepath.Abs(dir)
	return Place{path, stat.Ino}, err
}

func sameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

// atHome reports whether the directory is the one that was fenced, and neither a copy nor moved.
func (d *Dir) atHome() bool {
	here, err := placeOf(d.path)
	return err == nil && here.Inode == d.Record.Home.Inode && sameFile(d.path, d.Record.Home.Path)
}

// claimFile returns the path of the empty file that ties a --wal-dir to the record.
func (d *Dir) claimFile(wal string) string {
	return filepath.Join(wal, fmt.Sprintf("kvd-adoption-%016x", d.Record.Claim))
}

// ownWAL returns the --wal-dir in which the directory may delete files, or "" if it has none. given
// is the path that the operator has named, if any. doomed selects the files that the caller
// deletes.
func (d *Dir) ownWAL(given string, doomed func(name string) bool) (string, error) {
	r := d.Record
	if r.WALDir == "" && given != "" {
		return "", fmt.Errorf("data directory %q was not converted with --wal-dir: omit that flag", d.path)
	}
	if r.WALDir == "" || r.Claim == 0 {
		return "", nil
	}
	wal := cmp.Or(given, r.WALDir)
	if !d.atHome() {
		original, _ := readRecord(r.Home.Path) // empty if the directory is gone
		if given == "" || original.Claim == r.Claim && !sameFile(d.path, r.Home.Path) && sameFile(wal, r.WALDir) {
			return "", fmt.Errorf("data directory %q was copied or moved from %q, so the log in %q may belong to another server: "+
				"run kvctl adopt with --wal-dir set to this directory's own log, which for a copy is a copy of that log", d.path, r.Home.Path, wal)
		}
	}
	entries, err := os.ReadDir(wal)
	if err != nil {
		return "", fmt.Errorf("read --wal-dir: %w", err)
	}
	// Before the store is built, and after an interrupted deletion, the claim file can be missing.
	needed := d.Stage == Converted || slices.ContainsFunc(entries, func(e os.DirEntry) bool { return doomed(e.Name()) })
	if needed && !exists(d.claimFile(wal)) {
		return "", fmt.Errorf("the log in %q does not belong to data directory %q, because %s is missing: "+
			"mount the member's log there, or set --wal-dir to its path", wal, d.path, filepath.Base(d.claimFile(wal)))
	}
	return wal, nil
}

// Claim returns the locked and empty store of a fenced directory. It deletes what an interrupted
// build or undo has left, and fails if other files have taken kvd's names since the fence.
func (d *Dir) Claim() (*datadir.Dir, error) {
	if exists(d.join(d.asideName())) {
		return nil, errors.New("kvctl adopt undo was interrupted while it set kvd's data aside: run that command again")
	}
	if r := d.Record; r.Claim == 0 {
		if err := checkNames(d.path, r.WALDir); err != nil {
			return nil, err
		}
		r.Claim = randomID()
		if err := d.save(r); err != nil {
			return nil, err
		}
	}
	wal, err := d.ownWAL(d.Record.WALDir, isKvdWAL)
	if err != nil {
		return nil, err
	}
	store, err := datadir.Lock(d.path)
	if err != nil {
		return nil, err
	}
	if err = erase(store, wal, func() error { return nil }); err == nil && wal != "" {
		err = errors.Join(os.WriteFile(d.claimFile(wal), nil, 0o600), diskutil.SyncDir(wal))
	}
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return store, nil
}

func isKvdWAL(name string) bool { return slices.Contains(walNames, name) }

// erase deletes kvd's store and log. It calls begin once no other member can be using them.
func erase(store *datadir.Dir, wal string, begin func() error) error {
	if wal != "" {
		lock, err := lockDir("--wal-dir", wal) // a running member holds a shared lock
		if err != nil {
			return err
		}
		defer func() { _ = lock.Close() }() // only releases the lock
	}
	if err := begin(); err != nil {
		return err
	}
	if err := store.Erase(); err != nil || wal == "" {
		return err
	}
	for _, name := range walNames {
		if err := os.RemoveAll(filepath.Join(wal, name)); err != nil {
			return err
		}
	}
	return diskutil.SyncDir(wal)
}
