package files

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/diskutil"
)

// ErrConverted is returned by Undo without force if the kvd cluster may have accepted writes.
var ErrConverted = errors.New("this member already has the converted data, so kvd may have accepted writes")

// Undone is the result of Undo.
type Undone struct {
	// Changed is false if etcd could already start.
	Changed bool
	// Aside lists the directories that now hold kvd's data and, with --wal-dir, its log.
	Aside []string
}

// Undo lets etcd start on the directory again, and sets kvd's data aside. walDir is "", or the
// --wal-dir of a directory that was copied or moved. Undo changes nothing unless verify accepts
// etcd's directory "member" and its --wal-dir, which may be "".
func Undo(path, walDir string, force bool, verify func(member, wal string) error) (Undone, error) {
	d, err := Open(path)
	if err != nil {
		return Undone{}, err
	}
	defer d.Close()
	switch plan := d.Record.Plan; {
	case d.Stage == Unrelated:
		return Undone{}, cmp.Or(checkNotParent(path), fmt.Errorf("data directory %q has no etcd files to return to: "+
			"it was not adopted from etcd, or kvctl adopt finish has deleted them", path))
	case d.Stage == Etcd && ownsWork(path):
		return Undone{}, d.removeLeftovers()
	case d.Stage == Etcd:
		return Undone{}, nil
	case !force && (d.Stage == Converted || plan != nil && len(plan.Members) != 1): // other members may serve
		return Undone{}, ErrConverted
	}
	wal, err := d.ownWAL(walDir, isKvdWAL)
	if err != nil {
		return Undone{}, err
	}
	if err := verify(d.EtcdMember(), cmp.Or(walDir, d.Record.WALDir)); err != nil {
		return Undone{}, fmt.Errorf("cannot return to etcd, because its files are missing or corrupt: %w. Nothing was changed. "+
			"Put the files back, or start kvd, save a snapshot, and restore the snapshot with etcdutl", err)
	}
	done := Undone{Changed: true}
	if d.Stage == Converted || d.Record.Claim != 0 {
		done.Aside, err = d.removeStore(wal)
	} else {
		err = d.giveUpFence()
	}
	if err != nil {
		return Undone{}, err
	}
	if err := exchange(d.join(memberName), d.join(keptName)); err != nil {
		return Undone{}, err
	}
	return done, errors.Join(remove(d.join(keptName)), d.removeWork())
}

// giveUpFence is the first change of an undo. After an interruption, the member must not build the
// same plan again and rejoin its cluster with an empty Raft log.
func (d *Dir) giveUpFence() error {
	if err := os.Rename(d.join(workName, recordName), d.join(workName, undoneName)); err != nil && !missing(err) {
		return err
	}
	if err := diskutil.SyncDir(d.join(workName)); !missing(err) {
		return err
	}
	return nil
}

// removeStore sets kvd's store and log aside, and returns their new directories. It deletes only
// the files of an incomplete build, which no member has served.
func (d *Dir) removeStore(wal string) (aside []string, err error) {
	store, err := datadir.Lock(d.path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = store.Close() }() // only releases the lock
	begin := d.giveUpFence
	if d.Stage == Converted || d.Record.Plan == nil {
		aside = []string{d.join(d.asideName())}
		if wal != "" {
			aside = append(aside, filepath.Join(wal, d.asideName()))
		}
		begin = func() error { return d.setAside(aside) }
	}
	if err := erase(store, wal, begin); err != nil {
		return nil, err
	}
	return aside, errors.Join(d.releaseWAL(wal), store.Unlink(), diskutil.SyncDir(d.path))
}

// asidePrefix begins every asideName.
const asidePrefix = "kvd-undone-"

// listAside returns the directories that Undo has left in the given ones, which may be "".
func listAside(dirs ...string) (aside []string) {
	for _, dir := range slices.Compact(dirs) {
		entries, _ := os.ReadDir(dir) // the list is only advice
		for _, e := range entries {
			if e.IsDir() && strings.HasPrefix(e.Name(), asidePrefix) {
				aside = append(aside, filepath.Join(dir, e.Name()))
			}
		}
	}
	return aside
}

// asideName is the name of the directories in which Undo keeps kvd's data.
func (d *Dir) asideName() string { return fmt.Sprintf("%s%016x", asidePrefix, d.Record.Claim) }

// setAside moves kvd's files into aside[0], and those of --wal-dir into aside[1]. The identity file
// is moved first, so that kvd never starts on the rest.
func (d *Dir) setAside(aside []string) error {
	for _, dir := range aside {
		// On a full disk, the ballast makes space for the directory.
		if err := errors.Join(remove(filepath.Join(filepath.Dir(dir), datadir.BallastName)), os.MkdirAll(dir, 0o700)); err != nil {
			return fmt.Errorf("cannot set kvd's data aside: %w", err)
		}
	}
	if err := d.giveUpFence(); err != nil {
		return err
	}
	if err := moveInto(aside[0], func(name string) bool { return name == identityName }); err != nil {
		return err
	}
	err := moveInto(aside[0], func(name string) bool { return datadir.Reserved(name) && name != lockName })
	if err == nil && len(aside) > 1 {
		err = moveInto(aside[1], isKvdWAL)
	}
	return err
}

// moveInto durably moves the selected siblings of a directory into it.
func moveInto(dir string, selected func(name string) bool) error {
	parent := filepath.Dir(dir)
	entries, err := os.ReadDir(parent)
	for _, e := range entries {
		if err == nil && selected(e.Name()) {
			err = os.Rename(filepath.Join(parent, e.Name()), filepath.Join(dir, e.Name()))
		}
	}
	return errors.Join(err, diskutil.SyncDir(dir), diskutil.SyncDir(parent))
}

// releaseWAL deletes the claim file from wal, which may be "".
func (d *Dir) releaseWAL(wal string) error {
	if wal == "" {
		return nil
	}
	return errors.Join(remove(d.claimFile(wal)), diskutil.SyncDir(wal))
}

// removeLeftovers removes the files of an interrupted fence or undo in the stage Etcd.
func (d *Dir) removeLeftovers() error {
	if info, err := os.Lstat(d.join(keptName)); err == nil && isMarker(info) {
		if err := remove(d.join(keptName)); err != nil {
			return err
		}
	}
	return d.removeWork()
}

// removeWork deletes the files of the work directory, and the directory unless it has other files.
func (d *Dir) removeWork() error {
	for _, name := range workFiles {
		if err := remove(d.join(workName, name)); err != nil {
			return err
		}
	}
	if err := remove(d.join(workName)); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return diskutil.SyncDir(d.path)
}
