package archive

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/internal/diskutil"
)

// Restoring holds the parameters of Restore.
type Restoring struct {
	Wanted
	// Output is the file to write. An existing file is replaced.
	Output string
}

// Restored describes the snapshot file that Restore wrote.
type Restored struct {
	// Revision is the file's current revision, and Compacted its oldest readable revision.
	Revision, Compacted int64
	// Versions counts the rows that were written.
	Versions int64
	Bytes    int64
	// Warnings holds warnings for the operator about the restored file, one per line. It is empty
	// if there are none.
	Warnings string
}

// Restore atomically writes a snapshot file that kvd or etcd can restore. The file has the state at
// the requested revision. The output directory needs free space for up to twice the file's size.
func Restore(ctx context.Context, r Restoring) (_ Restored, err error) {
	dir, err := os.MkdirTemp(filepath.Dir(r.Output), ".restore-")
	if err != nil {
		return Restored{}, fmt.Errorf("restore: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	var done Restored
	skipped, err := r.read(ctx, dir, func(p plan, base *baseReader) (err error) {
		space := diskutil.ScratchDir(filepath.Dir(r.Output))
		if len(r.Prefix) == 0 && p.base.Revision <= r.Revision && r.CompactAt <= max(base.contents.CompactRevision, 1) {
			if err := space.Allow(base.size()); err != nil {
				return err
			}
		}
		path := filepath.Join(dir, "db")
		w, err := etcdfile.Create(path)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, w.Close()) }()
		f := &restoredFile{Restoring: &r, w: w, space: space}
		if err := f.fill(ctx, p, base); err != nil {
			return err
		}
		done = f.done
		done.Bytes, err = finish(ctx, w, path, r.Output)
		return err
	})
	if err != nil {
		return Restored{}, err
	}
	for _, bad := range skipped {
		done.warn(fmt.Sprintf("used other files instead of one that is unusable: %v", bad))
	}
	return done, nil
}

func (r *Restored) warn(text string) {
	if r.Warnings != "" && text != "" {
		r.Warnings += "\n"
	}
	r.Warnings += text
}

// spaceCheckBytes is how much a restore writes between two checks of the free disk space.
const spaceCheckBytes = 4 << 20

// restoredFile is a snapshot file that is being written.
type restoredFile struct {
	*Restoring
	w     *etcdfile.Writer
	last  int64
	done  Restored
	row   []byte
	value []byte
	// unchecked counts the bytes written since the free space was checked.
	space     diskutil.ScratchDir
	unchecked int
}

func (f *restoredFile) fill(ctx context.Context, p plan, reader *baseReader) error {
	replay, err := f.newReplay(p, reader).CompactedAt(ctx, f.CompactAt)
	if err != nil {
		return err
	}
	contents := *reader.contents
	contents.CompactRevision = replay.Compacted
	if err := reader.byRevision(ctx, replay.ReadBase, f.add); err != nil {
		return err
	}
	state, err := replay.ReadLog(ctx, f.add)
	if err != nil {
		return err
	}
	contents.Auth, f.done.Warnings = state.Auth, strings.Join(state.Warnings, "\n")
	if f.last < f.Revision && contents.CompactRevision < f.Revision && f.Revision > 1 {
		// The last row is older than the requested revision. Add an empty row, so that the file's
		// revision is the requested one.
		row := etcdfile.AppendRevision(nil, etcdfile.Revision{Main: f.Revision, Tombstone: true})
		if err := f.w.Row(row, nil); err != nil {
			return err
		}
	}
	if err := replay.leases.each(f.w.Lease); err != nil {
		return err
	}
	f.done.Revision, f.done.Compacted = f.Revision, max(contents.CompactRevision, 1)
	contents.ConsistentIndex, contents.Term, contents.Alarms = uint64(f.Revision), 1, nil
	return f.w.Finish(&contents)
}

func (f *restoredFile) add(rev etcdfile.Revision, kv *etcdfile.KeyValue) error {
	f.last = rev.Main
	f.done.Versions++
	f.row = etcdfile.AppendRevision(f.row[:0], rev)
	f.value = etcdfile.AppendKeyValue(f.value[:0], kv)
	if f.unchecked += len(f.row) + len(f.value); f.unchecked >= spaceCheckBytes {
		if err := f.space.Allow(2 * spaceCheckBytes); err != nil {
			return err
		}
		f.unchecked = 0
	}
	return f.w.Row(f.row, f.value)
}

// finish appends the checksum to the database that w has written at the path part, syncs that
// file, and renames it to output. It returns the file's size.
func finish(ctx context.Context, w *etcdfile.Writer, part, output string) (int64, error) {
	f, err := os.OpenFile(part, os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return 0, err
	}
	sum := sha256.New()
	err = w.WriteTo(ctx, sum)
	if err == nil {
		_, err = f.Write(sum.Sum(nil))
	}
	if err == nil {
		err = f.Sync()
	}
	size, serr := f.Seek(0, io.SeekCurrent)
	if err = errors.Join(err, serr, f.Close()); err != nil {
		return 0, err
	}
	if err := os.Rename(part, output); err != nil {
		return 0, err
	}
	return size, diskutil.SyncDir(filepath.Dir(output))
}
