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
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/etcdfile"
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
	SHA256 []byte
	Size   int64
	// Base is set instead if the cluster has no other voter that fetches the file. The file is then
	// only an extract of the database with that name; see etcdfile.OpenExtract.
	Base string
}

// chunkBytes is how much is copied between two reports of progress.
const chunkBytes = 16 << 20

// Replay writes a snapshot file with the state after the last entry of the WAL. The file appears
// durably and only when it is complete. The caller must hold the Lock, under which Inspect has
// validated the database. progress may be nil.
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
	replay := d.replayOnCopy
	if len(d.voters) == 1 {
		replay = d.replayOnExtract
	}
	result, err := replay(ctx, f, progress)
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(temporary, file)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(temporary))
	}
	return result, diskutil.SyncDir(filepath.Dir(file))
}

func (d *directory) hasPendingRequests() bool {
	return slices.ContainsFunc(d.pending, func(e entry) bool { return e.request != nil })
}

// replayOnExtract copies only the rows that the pending requests need.
func (d *directory) replayOnExtract(ctx context.Context, f *os.File, progress func(Progress)) (*Replayed, error) {
	source, err := etcdfile.Open(d.db.path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = source.Close() }() // ignore the error: the file was only read
	if !d.hasPendingRequests() {
		err = source.Extract(ctx, f, nil)
	} else if err = source.Extract(ctx, f, d.pendingScope().Includes); err == nil {
		err = runChild(ctx, f.Name(), d.pending, progress)
	}
	if err != nil {
		return nil, err
	}
	return &Replayed{Base: filepath.Base(d.db.path)}, f.Sync()
}

func (d *directory) replayOnCopy(ctx context.Context, f *os.File, progress func(Progress)) (*Replayed, error) {
	source, err := os.Open(d.db.path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = source.Close() }() // ignore the error: the file was only read
	// The disk writes the copy while the other steps run.
	var syncing errgroup.Group
	syncing.SetLimit(1)
	defer func() { _ = syncing.Wait() }() // another error is being returned, or this one was checked
	err = copyAll(ctx, f, source, Progress{Step: "copying the database", Total: d.db.size}, func(p Progress) {
		syncing.TryGo(f.Sync)
		progress(p)
	})
	if err == nil && d.hasPendingRequests() {
		err = runChild(ctx, f.Name(), d.pending, progress)
	}
	if err != nil {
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
	return &Replayed{SHA256: hash.Sum(nil), Size: size + sha256.Size}, errors.Join(syncing.Wait(), f.Sync())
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
