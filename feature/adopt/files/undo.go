package files

import (
	"errors"
	"fmt"
	"os"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/diskutil"
)

// ErrConverted is returned by Undo without force if the kvd cluster may have accepted writes.
var ErrConverted = errors.New("this member already has the converted data, so kvd may have accepted writes")

// Undo deletes kvd's files and lets etcd start on the directory again. It returns false if etcd
// could already start. walDir is "", or the --wal-dir of a directory that was copied or moved. Undo
// needs no free disk space.
func Undo(path, walDir string, force bool) (changed bool, err error) {
	d, err := Open(path)
	if err != nil {
		return false, err
	}
	defer d.Close()
	switch {
	case d.Stage == Unrelated:
		return false, fmt.Errorf("data directory %q has no etcd files to return to: "+
			"it was not adopted from etcd, or kvctl adopt finish has deleted them", path)
	case d.Stage == Etcd && ownsWork(path):
		return false, d.removeLeftovers()
	case d.Stage == Etcd:
		return false, nil
	case !force && (d.Stage == Converted || d.Record.Plan != nil):
		return false, ErrConverted
	}
	if d.Stage == Converted || d.Record.Claim != 0 {
		err = d.removeStore(walDir)
	} else {
		err = d.giveUpFence()
	}
	if err != nil {
		return false, err
	}
	if err := exchange(d.join(memberName), d.join(keptName)); err != nil {
		return false, err
	}
	return true, errors.Join(remove(d.join(keptName)), d.removeWork())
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

func (d *Dir) removeStore(walDir string) error {
	wal, err := d.ownWAL(walDir, isKvdWAL)
	if err != nil {
		return err
	}
	store, err := datadir.Lock(d.path)
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // only releases the lock
	if err := erase(store, wal, d.giveUpFence); err != nil {
		return err
	}
	return errors.Join(d.releaseWAL(wal), store.Unlink(), diskutil.SyncDir(d.path))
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
