package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// syncBytes is how much of a file is written between syncs. A sync of the Raft log can wait for the
// syncs of up to maxSteps files, and the member's shards accept no writes during that time.
const syncBytes = maxPieceBytes

// slowSync is the duration of a sync from which the next ones no longer overlap.
const slowSync = 100 * time.Millisecond

// congestedPace leaves half of a congested disk's time to clients. The rest is bounded, so that a
// repair still advances if the clients alone saturate the disk.
var congestedPace = pressure.Pace{Idle: 0.5, MaxRest: 250 * time.Millisecond}

// file is an offered file on the receiver.
type file struct {
	*kvdpb.CopyFile
	number uint32
	key    fileKey
	claim  *claim
	// The file is written at part, and then renamed to path.
	part, path string
	// have is how many of its bytes are on disk.
	have int64
}

func (a *attempt) newFile(number uint32, o *kvdpb.CopyFile) *file {
	f := &file{CopyFile: o, number: number, key: fileKey{a.Dir, o.Name, o.Size, o.Tail},
		path: a.FS.PathJoin(a.Dir, o.Name), part: a.FS.PathJoin(a.Dir, fmt.Sprintf("part-%016x-%s", o.Tail, o.Name))}
	if o.Shared {
		f.key.scope = a.Scope
	}
	return f
}

// resembles reports whether a local file has the size and the tail of an offered one.
func (a *attempt) resembles(f *file, path string) bool {
	if info, err := a.FS.Stat(path); err != nil || info.Size() != f.Size {
		return false
	}
	tail, err := hashTail(a.FS, path, f.Size)
	return err == nil && tail == f.Tail
}

// findElsewhere calls use with the files of other directories that resemble f, until it succeeds.
func (a *attempt) findElsewhere(f *file, use func(path string) bool) bool {
	return slices.ContainsFunc(a.Elsewhere(f.CopyFile), func(dir string) bool {
		path := a.FS.PathJoin(dir, f.Name)
		return a.resembles(f, path) && use(path)
	})
}

func (a *attempt) partBytes(f *file) int64 {
	if info, err := a.FS.Stat(f.part); err == nil && info.Size() <= f.Size {
		return info.Size()
	}
	return 0
}

// fetch brings one file into the staging directory.
func (a *attempt) fetch(ctx context.Context, f *file) error {
	complete := false
	err := holding(ctx, a.steps, func() (err error) {
		complete, err = a.reuse(ctx, f)
		return err
	})
	for err == nil && f.have < f.Size {
		err = holding(ctx, a.steps, func() error { return a.fetchPiece(ctx, f) })
	}
	if err != nil || complete {
		return err
	}
	return holding(ctx, a.steps, func() error { return a.finish(ctx, f) })
}

// reuse keeps the local bytes that equal the sender's, and reports whether the file is complete.
func (a *attempt) reuse(ctx context.Context, f *file) (complete bool, err error) {
	if a.resembles(f, f.path) || a.findElsewhere(f, func(path string) bool { return a.FS.Link(path, f.path) == nil }) {
		if complete, err = a.keepIfEqual(ctx, f, f.path, f.Size); err != nil {
			return false, err
		}
	}
	if complete {
		a.advance(f, f.Size)
		return true, errors.Join(a.write(f.path, vfs.File.Sync), a.remove(f.part))
	}
	if n := a.partBytes(f); n > 0 {
		_, err = a.keepIfEqual(ctx, f, f.part, n)
	}
	a.advance(f, a.partBytes(f))
	return false, err
}

// keepIfEqual deletes a local file of n bytes unless the sender's file begins with the same bytes.
func (a *attempt) keepIfEqual(ctx context.Context, f *file, path string, n int64) (bool, error) {
	theirs, err := a.read(ctx, &kvdpb.CopyRead{Kind: kvdpb.CopyRead_HASH, File: f.number, Length: n})
	if err != nil {
		return false, err
	}
	if ours, err := hashRange(a.FS, path, 0, n); err == nil && ours == theirs.Hash {
		return true, nil
	}
	return false, a.remove(path)
}

func (a *attempt) fetchPiece(ctx context.Context, f *file) error {
	began, size := time.Now(), a.pieceBytes.Load()
	n := min(size, f.Size-f.have)
	piece, err := a.read(ctx, &kvdpb.CopyRead{File: f.number, Offset: f.have, Length: n})
	if err != nil {
		return err
	}
	a.tracker.Received.Add(int64(len(piece.Data)))
	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)
	data, err := unpack(piece, buf[:n])
	if err != nil {
		return err
	}
	// Other writes may have taken the space that was set aside.
	if need, spare := f.Size-f.have, a.spare(); need > spare {
		return noSpace(need, spare)
	}
	if err := a.store(ctx, f, data); err != nil {
		return err
	}
	a.advance(f, f.have+n)
	err = a.limiter.Wait(ctx, int64(len(piece.Data)))
	if next := nextPieceBytes(size, time.Since(began)); n == size || next < size {
		a.pieceBytes.Store(next)
	}
	return err
}

// store appends a piece to a file. Syncs overlap only on a disk that has proved fast, because a
// write to the Raft log waits for all of them. On a congested disk, all copies together write and
// sync one piece at a time, and rest after it.
func (a *attempt) store(ctx context.Context, f *file, data []byte) error {
	congested := a.Congested()
	sync := congested || f.have/syncBytes != (f.have+int64(len(data)))/syncBytes
	write := func() error {
		began := time.Now()
		err := a.write(f.part, func(out vfs.File) error {
			if _, err := out.WriteAt(data, f.have); err != nil || !sync {
				return err
			}
			return out.SyncData()
		})
		if err != nil || !sync {
			return err
		}
		took := time.Since(began)
		a.fastDisk.Store(!congested && took < slowSync)
		if congested {
			return timeutil.Wait(ctx, congestedPace.Rest(took))
		}
		return nil
	}
	if congested || sync && !a.fastDisk.Load() {
		return holding(ctx, a.diskTurn, write)
	}
	return write()
}

// finish verifies a file whose pieces have all arrived, and gives it its final name.
func (a *attempt) finish(ctx context.Context, f *file) error {
	if err := a.write(f.part, vfs.File.Sync); err != nil {
		return err
	}
	if err := a.Verify(f.part); err != nil {
		if _, theirs := a.read(ctx, &kvdpb.CopyRead{Kind: kvdpb.CopyRead_VERIFY, File: f.number}); theirs != nil {
			err = fmt.Errorf("on the sender: %w", theirs)
		}
		return errors.Join(fmt.Errorf("%s failed verification: %w", f.Name, err), a.remove(f.part))
	}
	return a.FS.Rename(f.part, f.path)
}

// write calls fn with a file, which it creates if necessary. It deletes the file if fn fails: after
// a failed sync, bytes that can still be read may never reach the disk.
func (a *attempt) write(path string, fn func(vfs.File) error) error {
	out, err := a.FS.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if err := errors.Join(fn(out), out.Close()); err != nil {
		return errors.Join(err, a.remove(path))
	}
	return nil
}

func (a *attempt) remove(path string) error {
	if err := a.FS.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// tailBytes is how much of a file kvdpb.CopyFile.Tail covers.
const tailBytes = 4 << 10

func hashRange(fs vfs.FS, path string, offset, length int64) (uint64, error) {
	f, err := fs.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	buf := buffers.Get().(*buffer)
	defer buffers.Put(buf)
	h := xxhash.New()
	n, err := io.CopyBuffer(h, io.NewSectionReader(f, offset, length), buf[:])
	if err == nil && n < length {
		err = io.ErrUnexpectedEOF
	}
	return h.Sum64(), err
}

func hashTail(fs vfs.FS, path string, size int64) (uint64, error) {
	n := min(size, tailBytes)
	return hashRange(fs, path, size-n, n)
}
