package cli

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

// saveTarget is a snapshot's destination: a file, or a directory in which kvctl generates a name.
type saveTarget struct {
	path      string
	directory bool
	// keep is how many snapshots stay in the directory, 0 for all.
	keep int
	// tenant is the selected tenant, or empty. It is part of a generated name, so that a tenant's
	// snapshots do not replace those of other clusters in the same directory.
	tenant string
}

// newSaveTarget checks the target path before the download. The parameter limited is true if --keep
// is set. A path that does not exist is created as a directory if --keep is set or if the path ends
// with a separator.
func newSaveTarget(path string, keep int, limited bool) (saveTarget, error) {
	if limited && keep < 1 {
		return saveTarget{}, fmt.Errorf("--keep is %d: it must be at least 1", keep)
	}
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) && (limited || strings.HasSuffix(path, string(filepath.Separator))) {
		if err := os.MkdirAll(path, 0o700); err != nil {
			return saveTarget{}, err
		}
		info, err = os.Stat(path)
	}
	directory := err == nil && info.IsDir()
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return saveTarget{}, err
	case limited && !directory:
		return saveTarget{}, fmt.Errorf("--keep requires a directory, but %s is not a directory", path)
	}
	return saveTarget{path: path, directory: directory, keep: keep}, nil
}

// create opens the temporary file for the download.
func (t saveTarget) create() (*os.File, error) {
	if t.directory {
		return os.CreateTemp(t.path, "snapshot-*.part")
	}
	return os.OpenFile(t.path+".part", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
}

// name returns the final path of the snapshot. In a directory, the generated name contains the
// time, so that names sort chronologically. It also contains the start of the checksum, by which
// --keep recognizes the files that kvctl has saved.
func (t saveTarget) name(now time.Time, checksum []byte) string {
	if !t.directory {
		return t.path
	}
	name := fmt.Sprintf("snapshot-%s-%x", now.UTC().Format("20060102T150405.000Z"), checksum[:markBytes])
	if t.tenant != "" {
		name += "-" + t.tenant
	}
	return filepath.Join(t.path, name+".db")
}

// markBytes is how many bytes of the checksum a generated file name contains.
const markBytes = 6

var savedName = regexp.MustCompile(`^snapshot-\d{8}T\d{6}\.\d{3}Z-([0-9a-f]{12})(?:-(.+))?\.db$`)

// tenantOf returns the tenant in the generated name of a saved snapshot, or "" if it has none.
func tenantOf(saved string) string { return savedName.FindStringSubmatch(filepath.Base(saved))[2] }

// removeOlder deletes the oldest saved snapshots in a directory, until only the given number
// remain. The parameter newest is the path of the latest snapshot in that directory. That file is
// never deleted, and counts toward the number. Files with another tenant in their name, or none,
// neither count nor are deleted.
func removeOlder(newest string, keep int, report io.Writer) error {
	older, err := savedIn(filepath.Dir(newest))
	if err != nil {
		return err
	}
	older = slices.DeleteFunc(older, func(path string) bool { return path == newest || tenantOf(path) != tenantOf(newest) })
	for _, path := range older[min(keep-1, len(older)):] {
		if err := os.Remove(path); err != nil {
			return fmt.Errorf("cannot remove an older snapshot: %w", err)
		}
		fmt.Fprintf(report, "Removed the older snapshot %s\n", path)
	}
	return nil
}

// savedIn lists the snapshots that kvctl saved in a directory, newest first.
func savedIn(directory string) ([]string, error) {
	entries, err := os.ReadDir(directory) // sorted by name, and therefore by time
	if err != nil {
		return nil, err
	}
	var saved []string
	for _, entry := range entries {
		if path := filepath.Join(directory, entry.Name()); entry.Type().IsRegular() && isSavedSnapshot(path) {
			saved = append(saved, path)
		}
	}
	slices.Reverse(saved)
	return saved, nil
}

// newestIn returns the newest saved snapshot if path is a directory, and otherwise path itself. It
// warns if that snapshot is a tenant's, and the directory also holds others.
func newestIn(path string, warnings io.Writer) (string, error) {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return path, nil // not a directory; if Stat failed, opening the file reports the error
	}
	saved, err := savedIn(path)
	if err != nil {
		return "", err
	}
	if len(saved) == 0 {
		return "", fmt.Errorf("no saved snapshot found in %s", path)
	}
	tenant := tenantOf(saved[0])
	if i := slices.IndexFunc(saved, func(s string) bool { return tenantOf(s) != tenant }); tenant != "" && i >= 0 {
		fmt.Fprintf(warnings, "Warning: the newest snapshot in the directory is of the tenant %q. To restore another one, name its file, such as %q\n",
			tenant, saved[i])
	}
	return saved[0], nil
}

// isSavedSnapshot reports whether a file is a snapshot that kvctl saved under a generated name.
// Such a name contains the start of the checksum that is stored at the end of the file.
func isSavedSnapshot(path string) bool {
	found := savedName.FindStringSubmatch(filepath.Base(path))
	if found == nil {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	if _, err := f.Seek(-sha256.Size, io.SeekEnd); err != nil {
		return false
	}
	checksum := make([]byte, markBytes)
	_, err = io.ReadFull(f, checksum)
	mark, decoded := hex.DecodeString(found[1])
	return err == nil && decoded == nil && bytes.Equal(checksum, mark)
}
