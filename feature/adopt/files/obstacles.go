package files

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kvd-io/kvd/datadir"
)

// workFiles lists the files of the work directory, in the order in which they are deleted.
var workFiles = []string{trialName + ".tmp", trialName, snapshotName + ".tmp", snapshotName, recordName + ".tmp", undoneName, recordName}

// Check returns the obstacles in a data directory that is not fenced yet, and in its --wal-dir,
// which may be "". It takes no lock and changes nothing.
func Check(path, walDir string) error {
	errs := []error{checkNames(path, walDir), checkLeftovers(path)}
	member := filepath.Join(path, memberName)
	dirs := []string{member, filepath.Join(member, "snap"), filepath.Join(member, "wal")}
	for _, dir := range dirs {
		// A mount point cannot be renamed. One below member could not be mounted again after the
		// fence.
		if isMountPoint(dir) {
			errs = append(errs, fmt.Errorf("%q is a mount point, and the conversion renames %q: "+
				"mount the volume at the data directory, or use --wal-dir for a volume with the log", dir, member))
		}
	}
	for _, file := range append(dirs, path, walDir, filepath.Join(path, workName), filepath.Join(member, "snap", "db")) {
		if err := unix.Access(file, unix.R_OK|unix.W_OK); err != nil && !missing(err) {
			errs = append(errs, fmt.Errorf("%q is not writable by the current user: %w; run kvd as etcd's user, or correct the permissions", file, err))
		}
	}
	return errors.Join(errs...)
}

// checkNames returns an error for each file that kvd's store would overwrite or delete.
func checkNames(path, walDir string) error {
	entries, err := os.ReadDir(path)
	if err != nil {
		return fmt.Errorf("read data directory: %w", err)
	}
	var errs []error
	for _, e := range entries {
		if datadir.Reserved(e.Name()) {
			errs = append(errs, errTaken(filepath.Join(path, e.Name()), walDir))
		}
	}
	for _, name := range walNames {
		if file := filepath.Join(walDir, name); walDir != "" && exists(file) {
			errs = append(errs, errTaken(file, walDir))
		}
	}
	return errors.Join(errs...)
}

// checkLeftovers accepts the names of the conversion only for what an interrupted attempt leaves.
func checkLeftovers(path string) (err error) {
	if info, statErr := os.Lstat(filepath.Join(path, keptName)); statErr == nil && (!isMarker(info) || !ownsWork(path)) {
		err = errTaken(filepath.Join(path, keptName), "")
	}
	if file := filepath.Join(path, finishedName); exists(file) {
		err = errors.Join(err, errTaken(file, ""))
	}
	if file := filepath.Join(path, workName); exists(file) && !ownsWork(path) {
		err = errors.Join(err, errTaken(file, ""))
	}
	return err
}

// checkNotParent returns an error if path is no data directory, but contains one. Debian's package
// keeps etcd's data in /var/lib/etcd/default.
func checkNotParent(path string) error {
	entries, err := os.ReadDir(path)
	if err != nil || exists(filepath.Join(path, identityName)) {
		return err
	}
	var found []string
	for _, e := range entries {
		if dir := filepath.Join(path, e.Name()); exists(filepath.Join(dir, memberName)) {
			found = append(found, dir)
		}
	}
	if len(found) == 0 {
		return nil
	}
	return fmt.Errorf("%q is not a data directory: run the command with the member's --data-dir, such as %s", path, strings.Join(found, " or "))
}

// isMarker reports whether a file can be the one that Fence exchanges with etcd's directory.
func isMarker(info os.FileInfo) bool { return info.Mode().IsRegular() && info.Size() == 0 }

// ownsWork reports whether the work directory exists, and has only files of a conversion.
func ownsWork(path string) bool {
	work := filepath.Join(path, workName)
	if info, err := os.Lstat(work); err != nil || !info.IsDir() {
		return false
	}
	entries, err := os.ReadDir(work)
	r, recordErr := readRecord(path)
	return err == nil && recordErr == nil && !slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		early := e.Name() == recordName+".tmp" || strings.HasPrefix(e.Name(), trialName)
		return !slices.Contains(workFiles, e.Name()) || !early && r.Home.Path == ""
	})
}

func errTaken(file, walDir string) error {
	if abs, err := filepath.Abs(file); err == nil && strings.HasPrefix(walDir+"/", abs+"/") {
		return fmt.Errorf("%q holds etcd's --wal-dir, and kvd needs that name for its own files: stop etcd, rename the directory, and change the flag", file)
	}
	return fmt.Errorf("%q exists, and kvd needs that name for its own files: move it elsewhere", file)
}

// onOtherDevice reports whether a file is on another device than its directory.
func onOtherDevice(path string) bool {
	var file, dir unix.Stat_t
	return unix.Lstat(path, &file) == nil && unix.Stat(filepath.Dir(path), &dir) == nil && file.Dev != dir.Dev
}
