package etcddir

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/internal/diskutil"
)

// Progress reports a step of Replay. Done and Total count log entries while the WAL is replayed,
// and otherwise bytes.
type Progress struct {
	Step        string
	Done, Total int64
}

// Replayed describes the file that Replay wrote.
type Replayed struct {
	// SHA256 and Size cover the whole file, including the checksum at its end.
	SHA256   []byte
	Size     int64
	Revision int64
	// Entries is the number of log entries that the database lacked.
	Entries int
}

// chunkBytes is how much is copied between two reports of progress.
const chunkBytes = 16 << 20

// Replay writes a snapshot file with the state after the last entry of the WAL. The file appears
// durably and only when it is complete. The caller must hold the Lock. progress may be nil.
func Replay(ctx context.Context, p Paths, file string, progress func(Progress)) (*Replayed, error) {
	if err := CanReplay(); err != nil {
		return nil, err
	}
	if progress == nil {
		progress = func(Progress) {}
	}
	d, err := readDirectory(ctx, p)
	if err != nil {
		return nil, err
	}
	if d.log.hole != nil {
		return nil, d.log.hole
	}
	// The child of a crashed process may still write to a leftover file, so never reuse one.
	temporary := file + ".tmp"
	if err := os.Remove(temporary); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	f, err := os.OpenFile(temporary, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	result, err := d.replay(ctx, f, progress)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(temporary, file)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(temporary))
	}
	return result, diskutil.SyncDir(filepath.Dir(file))
}

func (d *directory) replay(ctx context.Context, f *os.File, progress func(Progress)) (*Replayed, error) {
	source, err := os.Open(d.db.path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = source.Close() }() // ignore the error: the file was only read
	if err := copyAll(ctx, f, source, Progress{Step: "copying the database", Total: d.db.size}, progress); err != nil {
		return nil, err
	}
	progress(Progress{Step: "validating the database", Total: d.db.size})
	if err := validateRows(ctx, f.Name()); err != nil {
		return nil, fmt.Errorf("validate the copy of %s: %w", d.db.path, err)
	}
	result := &Replayed{Entries: len(d.pending)}
	if result.Revision, err = runChild(ctx, f.Name(), d.pending, progress); err != nil {
		return nil, err
	}

	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	hash := sha256.New()
	if err := copyAll(ctx, hash, io.NewSectionReader(f, 0, size), Progress{Step: "computing the checksum", Total: size}, progress); err != nil {
		return nil, err
	}
	if _, err := io.MultiWriter(f, hash).Write(hash.Sum(nil)); err != nil {
		return nil, err
	}
	result.SHA256, result.Size = hash.Sum(nil), size+sha256.Size
	return result, f.Sync()
}

// copyAll copies step.Total bytes and reports its progress.
func copyAll(ctx context.Context, to io.Writer, from io.Reader, step Progress, progress func(Progress)) error {
	for progress(step); step.Done < step.Total && ctx.Err() == nil; progress(step) {
		n, err := io.CopyN(to, from, min(chunkBytes, step.Total-step.Done))
		if err != nil {
			return fmt.Errorf("%s: %w", step.Step, err)
		}
		step.Done += n
	}
	return ctx.Err()
}
