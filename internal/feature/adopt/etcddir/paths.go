package etcddir

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Paths locates the files of one etcd member.
type Paths struct {
	// Member is the directory that etcd names "member".
	Member string
	// WAL is the directory of the WAL files. If it is empty, they are in Member.
	WAL string
}

func (p Paths) wal() string      { return cmp.Or(p.WAL, filepath.Join(p.Member, "wal")) }
func (p Paths) snap() string     { return filepath.Join(p.Member, "snap") }
func (p Paths) database() string { return filepath.Join(p.snap(), "db") }

// receivedDatabase is where a member stores the leader's database at a log index.
func (p Paths) receivedDatabase(index uint64) string {
	return filepath.Join(p.snap(), fmt.Sprintf("%016x.snap.db", index))
}

// numberedFile is a file whose name consists of two numbers. For a WAL file, they are its sequence
// number and the index at which the log continued when it was created. For a snapshot of the v2
// store, they are its term and index.
type numberedFile struct {
	path         string
	order, index uint64
}

// listNumbered returns the files with an extension in ascending order. Like etcd, it ignores other
// names.
func listNumbered(dir, extension string) ([]numberedFile, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var files []numberedFile
	for _, e := range entries {
		f := numberedFile{path: filepath.Join(dir, e.Name())}
		if _, err := fmt.Sscanf(e.Name(), "%16x-%16x", &f.order, &f.index); err == nil && strings.HasSuffix(e.Name(), extension) {
			files = append(files, f)
		}
	}
	return files, nil
}

// listSegments returns the WAL files, of which there is at least one.
func listSegments(dir string) ([]numberedFile, error) {
	segments, err := listNumbered(dir, ".wal")
	if len(segments) == 0 && (err == nil || os.IsNotExist(err)) {
		return nil, fmt.Errorf("there is no WAL file in %s: set --wal-dir as it was set for etcd", dir)
	}
	return segments, err
}
