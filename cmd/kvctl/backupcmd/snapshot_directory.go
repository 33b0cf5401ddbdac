package backupcmd

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// origin identifies the cluster or tenant that a snapshot was saved from. Revisions are comparable
// only within one origin.
type origin struct {
	// cluster and incarnation are 0 if they are unknown. The file names of earlier releases have
	// neither ID, and etcd has no incarnation ID.
	cluster, incarnation uint64
	tenant               string
}

// savedFile is a snapshot that kvctl has saved in a directory.
type savedFile struct {
	origin
	path  string
	saved time.Time
	// mark is the start of the checksum in hex, by which kvctl recognizes its own files.
	mark    string
	partial bool
	// revision and members are set by load. For etcd, revision is the Raft index.
	revision uint64
	members  []uint64
}

const (
	// markBytes is how many bytes of the checksum a generated file name contains.
	markBytes  = 6
	timeLayout = "20060102T150405.000Z"
)

var savedName = regexp.MustCompile(
	`^snapshot-(\d{8}T\d{6}\.\d{3}Z)-([0-9a-f]{12})(?:-([0-9a-f]{16})\.([0-9a-f]{16}))?(?:-([^.]+))?(\.partial)?\.db$`)

// name generates the file's name, which savedName parses.
func (f savedFile) name() string {
	name := fmt.Sprintf("snapshot-%s-%s-%016x.%016x", f.saved.UTC().Format(timeLayout), f.mark, f.cluster, f.incarnation)
	if f.tenant != "" {
		name += "-" + f.tenant
	}
	if f.partial {
		name += ".partial"
	}
	return name + ".db"
}

// savedIn lists the files with a generated name in a directory.
func savedIn(directory string) ([]savedFile, error) {
	entries, err := os.ReadDir(directory)
	var files []savedFile
	for _, entry := range entries {
		parts := savedName.FindStringSubmatch(entry.Name())
		if parts == nil || !entry.Type().IsRegular() && entry.Type() != os.ModeSymlink {
			continue
		}
		f := savedFile{path: filepath.Join(directory, entry.Name()), mark: parts[2], partial: parts[6] != ""}
		// A part that is missing or invalid stays zero.
		f.saved, _ = time.Parse(timeLayout, parts[1])
		f.cluster, _ = strconv.ParseUint(parts[3], 16, 64)
		f.incarnation, _ = strconv.ParseUint(parts[4], 16, 64)
		f.tenant = parts[5]
		files = append(files, f)
	}
	return files, err
}

// load checks that the file ends with the checksum in its name, and reads its revision and members.
func (f *savedFile) load(ctx context.Context) error {
	file, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.Seek(-sha256.Size, io.SeekEnd); err != nil {
		return err
	}
	checksum := make([]byte, markBytes)
	if _, err := io.ReadFull(file, checksum); err != nil {
		return err
	}
	if hex.EncodeToString(checksum) != f.mark {
		return errors.New("its checksum does not match its name")
	}
	r, err := etcdfile.Open(f.path)
	if err != nil {
		return err
	}
	defer r.Close()
	contents, err := r.Contents(ctx)
	if err != nil {
		return err
	}
	membership, err := r.Membership(ctx)
	if err != nil {
		return err
	}
	f.revision = contents.ConsistentIndex
	for _, m := range membership.Members {
		f.members = append(f.members, m.ID)
	}
	return nil
}

// date returns the time in the file's name, or the zero time if that is in the future.
func (f savedFile) date() time.Time {
	if f.saved.After(time.Now()) {
		return time.Time{}
	}
	return f.saved
}

// newestFirst orders files by revision. The date decides only between equal revisions, whose users
// and leases may still differ.
func newestFirst(a, b savedFile) int {
	return cmp.Or(cmp.Compare(b.revision, a.revision), b.date().Compare(a.date()), b.saved.Compare(a.saved))
}

// sameCluster reports whether two files are from one incarnation of a cluster. If a name lacks the
// IDs, the files must have a member in common.
func sameCluster(a, b savedFile) bool {
	if a.incarnation != 0 && b.incarnation != 0 {
		return a.origin == b.origin
	}
	return slices.ContainsFunc(a.members, func(id uint64) bool { return slices.Contains(b.members, id) })
}

// rotate deletes the files that latest supersedes, until keep of them remain including latest. Only
// complete, readable files of the same origin count. A higher revision than latest's means that the
// cluster has lost data since, so such a file stays too.
func rotate(ctx context.Context, files []savedFile, latest savedFile, keep int, report io.Writer) error {
	if err := latest.load(ctx); err != nil {
		return fmt.Errorf("cannot remove older snapshots, because %s is unreadable: %w", latest.path, err)
	}
	var older []savedFile
	for _, f := range files {
		if f.origin != latest.origin || f.partial || f.path == latest.path {
			continue
		}
		if err := f.load(ctx); err == nil && f.revision <= latest.revision {
			older = append(older, f)
		}
	}
	slices.SortFunc(older, newestFirst)
	for _, f := range older[min(keep-1, len(older)):] {
		if err := os.Remove(f.path); err != nil {
			return fmt.Errorf("cannot remove an older snapshot: %w", err)
		}
		fmt.Fprintf(report, "Removed the older snapshot %s\n", f.path)
	}
	return nil
}

// newestIn returns the host cluster's newest snapshot in a directory. It fails if another file
// might be the one that the operator wants.
func newestIn(ctx context.Context, directory string) (string, error) {
	all, err := savedIn(directory)
	if err != nil {
		return "", err
	}
	var files []savedFile
	unreadable := map[string]error{}
	for _, f := range all {
		if f.tenant == "" {
			unreadable[f.path] = f.load(ctx)
			files = append(files, f)
		}
	}
	if len(files) == 0 {
		return "", fmt.Errorf("no saved snapshot of a host cluster found in %s: name the file to restore", directory)
	}
	slices.SortFunc(files, newestFirst)
	best := files[0]
	var doubts []string
	if best.partial {
		doubts = append(doubts, best.path+" is incomplete")
	}
	listed := []savedFile{best}
	for _, f := range files {
		later := f.date().After(best.saved)
		switch err := unreadable[f.path]; {
		case err != nil:
			if !f.saved.Before(best.saved) {
				doubts = append(doubts, fmt.Sprintf("%s is unreadable: %v", f.path, err))
			}
		case f.path != best.path && !slices.ContainsFunc(listed, func(l savedFile) bool { return sameCluster(l, f) }):
			listed = append(listed, f)
			doubts = append(doubts, f.path+" is from another cluster or incarnation")
		case later && f.revision < best.revision && sameCluster(best, f):
			doubts = append(doubts, f.path+" has a later date, but a lower revision")
		}
	}
	if len(doubts) > 0 {
		return "", fmt.Errorf("cannot choose a snapshot in %s. The highest revision is in %s, but:\n  %s\nName the file to restore",
			directory, best.path, strings.Join(doubts, "\n  "))
	}
	return best.path, nil
}
