package diskfs

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"syscall"
)

// LostFiles maps the paths of lost files to what happened to them.
type LostFiles map[string]string

// String names the first file and counts the others.
func (l LostFiles) String() string {
	if len(l) == 0 {
		return "no file was lost"
	}
	first := slices.Min(slices.Collect(maps.Keys(l)))
	if len(l) == 1 {
		return fmt.Sprintf("%s was %s", first, l[first])
	}
	return fmt.Sprintf("%s was %s (%d files are affected)", first, l[first], len(l))
}

// Only reports whether all lost files have one of the extensions.
func (l LostFiles) Only(extensions ...string) bool {
	for path := range l {
		if !slices.Contains(extensions, filepath.Ext(path)) {
			return false
		}
	}
	return true
}

// IsMissing reports whether an error proves that a path does not exist.
func IsMissing(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR)
}

// Check returns the files that are missing, and the open files that were replaced or truncated. It
// costs one listing per directory and one stat call per open file. Calls must not overlap.
func (f *Inventory) Check() LostFiles {
	f.mu.Lock()
	suspects := maps.Clone(f.files)
	f.mu.Unlock()
	for _, dir := range f.dirs {
		names, _ := f.List(dir) // after an error, each file is checked individually
		for _, name := range names {
			if path := filepath.Join(dir, name); suspects[path] != nil && suspects[path].inode == 0 {
				delete(suspects, path)
			}
		}
	}
	loss := LostFiles{}
	for path, e := range suspects {
		least := max(e.size, e.extent.Load()) // before the Stat, which must see that write
		switch info, err := f.Stat(path); {
		case IsMissing(err):
			loss[path] = "deleted or moved"
		case err != nil || e.inode == 0:
		case inodeOf(info) != e.inode:
			loss[path] = "replaced"
		case info.Size() < least:
			loss[path] = "truncated"
		default:
			e.size = info.Size()
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(loss, func(path, _ string) bool { return f.files[path] != suspects[path] })
	return loss
}

// inodeOf returns a file's inode number, or 0 if the file system has no inode numbers.
func inodeOf(info fs.FileInfo) uint64 {
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		return st.Ino
	}
	return 0
}

// Closed reports whether none of the lost files is open for writing.
func (f *Inventory) Closed(loss LostFiles) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for path := range loss {
		if e := f.files[path]; e != nil && e.open {
			return false
		}
	}
	return true
}

// Excuse removes lost files from the set of expected files, so that Check no longer reports them.
// Call it once the database no longer needs these files.
func (f *Inventory) Excuse(loss LostFiles) { f.forget(slices.Collect(maps.Keys(loss))...) }
