package files

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/diskutil"
)

// The names that etcd uses in its WAL directory, and anywhere in its directory "member".
var (
	etcdWALName = regexp.MustCompile(`^([0-9a-f]{16}-[0-9a-f]{16}\.wal(\.broken)?|[01]\.tmp)$`)
	etcdName    = regexp.MustCompile(etcdWALName.String() +
		`|^(snap|wal(\.tmp|\.broken\.[0-9.]+)?|db(\.tmp(\..*)?)?|tmp[0-9]+|[0-9a-f]{16}(-[0-9a-f]{16})?\.snap(\.db|\.broken)?)$`)
)

// Kept reports whether a kvd member's data directory has files that Finish would delete.
func Kept(path string) bool {
	return slices.ContainsFunc([]string{keptName, filepath.Join(workName, recordName), filepath.Join(workName, undoneName)}, func(name string) bool {
		_, err := os.Lstat(filepath.Join(path, name))
		return err == nil
	})
}

// Finished is the result of Finish.
type Finished struct {
	// Changed is false if the directory had no files of etcd.
	Changed bool
	// Left lists the mount points and other programs' files that were among etcd's files.
	Left []string
	// Aside lists the directories with kvd's data from undone conversions, which Finish keeps.
	Aside []string
}

// Finish deletes etcd's files from the directory of a member, which may be running. walDir is "",
// or the --wal-dir of a directory that was copied or moved. Finish needs no free disk space.
func Finish(path, walDir string) (Finished, error) {
	d, err := Open(path)
	if err != nil {
		return Finished{}, err
	}
	defer d.Close()
	if d.Stage == Etcd || d.Stage == Fenced {
		return Finished{}, fmt.Errorf("data directory %q has not been converted, and etcd's files are its only data: "+
			"start kvd with --adopt-etcd on every member first", path)
	}
	if err := checkNotParent(path); err != nil {
		return Finished{}, err
	}
	stamp, err := datadir.Look(path)
	switch {
	case err != nil:
		return Finished{}, err
	case stamp == nil:
		return Finished{}, fmt.Errorf("%q is not the data directory of a kvd member", path)
	case !Kept(path):
		return Finished{Aside: listAside(path, walDir)}, nil
	case len(stamp.PeerURLs) == 0: // a member records them once it has caught up
		return Finished{}, fmt.Errorf("the member of data directory %q has not joined its cluster yet: start it, and wait until it is ready", path)
	}
	return d.finish(walDir)
}

func (d *Dir) finish(walDir string) (Finished, error) {
	wal, err := d.ownWAL(walDir, etcdWALName.MatchString)
	if err != nil {
		return Finished{}, err
	}
	if err := d.checkUnused(wal); err != nil {
		return Finished{}, err
	}
	kept, finished := d.join(keptName), d.join(finishedName)
	if exists(kept) {
		// Find the obstacles first. Then rename, so that Undo never returns to partly deleted
		// files.
		if _, err := d.survey(kept, wal); err != nil {
			return Finished{}, err
		}
		if isMountPoint(kept) {
			return Finished{}, fmt.Errorf("%q is a mount point: unmount it, delete etcd's files from the volume, and run the command again", kept)
		}
		if err := errors.Join(os.Rename(kept, finished), diskutil.SyncDir(d.path)); err != nil {
			return Finished{}, err
		}
	}
	s, err := d.survey(finished, wal)
	if err != nil {
		return Finished{}, err
	}
	for _, file := range s.doomed {
		if err := errors.Join(remove(file), diskutil.SyncDir(filepath.Dir(file))); err != nil {
			return Finished{}, err
		}
	}
	if err := d.releaseWAL(wal); err != nil {
		return Finished{}, err
	}
	return Finished{Changed: true, Left: s.left, Aside: listAside(d.path, wal)}, d.removeWork()
}

// checkUnused returns an error if a kvd member uses wal, although this directory's member is
// stopped.
func (d *Dir) checkUnused(wal string) error {
	if wal == "" {
		return nil
	}
	lock, err := lockDir("--wal-dir", wal)
	if err == nil {
		return lock.Close()
	}
	if store, running := datadir.Lock(d.path); running == nil {
		return errors.Join(err, store.Close())
	}
	return nil
}

// etcdFiles lists what Finish deletes, in that order, and what it leaves.
type etcdFiles struct {
	doomed, left []string
	// links lists the symbolic links that lead to some of the files.
	links []string
}

// survey lists etcd's files in member and in wal, which may be "". It fails if they may belong to
// another server.
func (d *Dir) survey(member, wal string) (*etcdFiles, error) {
	s := &etcdFiles{}
	if _, err := s.add(member); err != nil {
		return nil, err
	}
	if len(s.links) > 0 && !d.atHome() {
		return nil, fmt.Errorf("data directory %q was copied or moved, so the target of the symbolic link %q may belong to another server: "+
			"remove the link, delete its target if it is this member's, and run the command again", d.path, s.links[0])
	}
	if wal != "" {
		entries, err := os.ReadDir(wal)
		if err != nil {
			return nil, fmt.Errorf("read --wal-dir: %w", err)
		}
		for _, e := range entries {
			if etcdWALName.MatchString(e.Name()) {
				s.doomed = append(s.doomed, filepath.Join(wal, e.Name()))
			}
		}
	}
	for _, file := range s.doomed {
		if filepath.Ext(file) != ".wal" {
			continue
		}
		if lock, err := fileutil.TryLockFile(file, os.O_RDWR, 0); err == nil {
			_ = lock.Close() // nothing was written to the handle
		} else if errors.Is(err, fileutil.ErrLocked) {
			return nil, fmt.Errorf("%q is in use by another process, so it is not a leftover of this member: check which server uses it", file)
		}
	}
	return s, nil
}

// add lists a file or directory of etcd, and reports whether its name will be gone. It follows
// symbolic links, so it selects the content of directories by name.
func (s *etcdFiles) add(path string) (gone bool, err error) {
	info, err := os.Stat(path)
	if missing(err) {
		if exists(path) { // an interrupted Finish has deleted the link's target
			s.doomed = append(s.doomed, path)
		}
		return true, nil
	}
	if err != nil {
		return false, err
	}
	gone = true
	if info.IsDir() {
		if gone, err = s.addContent(path); err != nil {
			return false, err
		}
	}
	if link, err := os.Lstat(path); err == nil && link.Mode()&fs.ModeSymlink != 0 {
		s.links = append(s.links, path)
		if !info.IsDir() { // the operator has created a linked directory, so it stays
			target, err := filepath.EvalSymlinks(path)
			if err != nil {
				return false, err
			}
			s.doomed = append(s.doomed, target)
		}
	} else if isMountPoint(path) {
		s.left, gone = append(s.left, path), false
	}
	if gone {
		s.doomed = append(s.doomed, path)
	}
	return gone, nil
}

// addContent lists etcd's files in a directory, and reports whether it has no others.
func (s *etcdFiles) addContent(dir string) (emptied bool, err error) {
	entries, err := os.ReadDir(dir)
	emptied = true
	for _, e := range entries {
		path, gone := filepath.Join(dir, e.Name()), false
		if !etcdName.MatchString(e.Name()) {
			s.left = append(s.left, path)
		} else if gone, err = s.add(path); err != nil {
			return false, err
		}
		emptied = emptied && gone
	}
	return emptied, err
}
