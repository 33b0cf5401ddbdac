package transfer

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const fileBytes = 2 << 20

var errLink = errors.New("the link is down")

// fixture copies one file.
type fixture struct {
	*Receiver
	t           *testing.T
	content     []byte
	source      *Source
	to          *Staging
	spare, rate atomic.Int64
	committed   bool
}

func newFixture(t *testing.T, content []byte) *fixture {
	if content == nil {
		content = make([]byte, fileBytes)
		_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	}
	f, dir := &fixture{t: t, content: content}, t.TempDir()
	require.NoError(t, os.WriteFile(dir+"/data", content, 0o600))
	var err error
	f.source, err = NewSource(&Checkpoint{FS: vfs.Default, Dir: dir, Names: []string{"data"}}, &Packer{})
	require.NoError(t, err)
	f.to = &Staging{FS: vfs.Default, Dir: t.TempDir(), Accepts: func(name string) bool { return name == "data" },
		Elsewhere: func(*kvdpb.CopyFile) []string { return nil }, Verify: func(string) error { return nil },
		Commit: func() error { f.committed = true; return nil }}
	f.spare.Store(fileBytes * 3 / 2)
	f.Receiver = NewReceiver(&Tracker{}, func() Disk { return Disk{Free: f.spare.Load() + Disk{}.Margin()} }, f.rate.Load)
	return f
}

// fetch passes each piece of the file's second half to late, if that is not nil.
func (f *fixture) fetch(late func(*kvdpb.CopyPiece) error) error {
	err := f.Fetch(f.t.Context(), 1, f.to, f.source.Files, func(_ context.Context, req *kvdpb.CopyRead) (*kvdpb.CopyPiece, error) {
		piece, err := f.source.Read(req)
		if err == nil && late != nil && req.Offset >= fileBytes/2 {
			err = late(piece)
		}
		return piece, err
	})
	require.Equal(f.t, err == nil, f.committed)
	require.Zero(f.t, f.ledger.reserved())
	if err == nil {
		got, _ := os.ReadFile(f.to.Dir + "/data")
		require.True(f.t, bytes.Equal(f.content, got), "the copy differs")
	}
	return err
}

// slowDisk takes a fixed time for each sync, and records the most syncs that overlapped.
type slowDisk struct {
	vfs.FS
	mu            sync.Mutex
	syncing, most int
	took, busy    time.Duration
}

type slowFile struct {
	vfs.File
	disk *slowDisk
}

func (d *slowDisk) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.OpenReadWrite(name, c, opts...)
	return slowFile{f, d}, err
}

func (f slowFile) SyncData() error {
	d, took := f.disk, f.disk.took
	d.mu.Lock()
	d.syncing++
	d.most, d.busy = max(d.most, d.syncing), d.busy+took
	d.mu.Unlock()
	<-time.After(took)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.syncing--
	return nil
}

func TestCopiesTakeTurnsOnASlowDiskAndRestOnACongestedOne(t *testing.T) {
	for _, tt := range []struct {
		took      time.Duration
		congested bool
	}{{slowSync / 2, false}, {slowSync, false}, {slowSync / 2, true}} {
		synctest.Test(t, func(t *testing.T) {
			disk, began := &slowDisk{FS: vfs.Default, took: tt.took}, time.Now()
			receiver := NewReceiver(&Tracker{}, func() Disk { return Disk{Free: 1 << 40} }, func() int64 { return 0 })
			receiver.Congested = func() bool { return tt.congested }
			var copies errgroup.Group
			for group := range uint64(3) {
				f := newFixture(t, nil)
				f.to.FS = disk
				copies.Go(func() error {
					return receiver.Fetch(t.Context(), group, f.to, f.source.Files,
						func(_ context.Context, req *kvdpb.CopyRead) (*kvdpb.CopyPiece, error) { return f.source.Read(req) })
				})
			}
			require.NoError(t, copies.Wait())
			switch {
			case tt.congested:
				require.Equal(t, 1, disk.most)
				require.Equal(t, 2*disk.busy, time.Since(began))
			case tt.took == slowSync:
				require.Equal(t, 1, disk.most)
				require.Equal(t, disk.busy, time.Since(began))
			default:
				require.Greater(t, disk.most, 1)
			}
		})
	}
}

func TestInterruptedCopyResumesWithinAFile(t *testing.T) {
	f := newFixture(t, nil)
	require.ErrorIs(t, f.fetch(func(*kvdpb.CopyPiece) error { return errLink }), errLink)
	f.spare.Store(fileBytes / 2)
	require.NoError(t, f.fetch(nil))
	require.InEpsilon(t, fileBytes, f.tracker.Received.Load(), 0.01)
}

func TestBytesLostInACrashAreFetchedAgain(t *testing.T) {
	f := newFixture(t, nil)
	require.Error(t, f.fetch(func(*kvdpb.CopyPiece) error { return errLink }))
	parts, _ := filepath.Glob(f.to.Dir + "/*")
	require.NoError(t, os.WriteFile(parts[0], make([]byte, 5000), 0o600))
	require.NoError(t, f.fetch(nil))
}

func TestLocalFileIsReusedOnlyIfEqual(t *testing.T) {
	for flip, want := range []int{0, fileBytes} {
		f, other := newFixture(t, nil), t.TempDir()
		local := bytes.Clone(f.content)
		local[0] ^= byte(flip)
		require.NoError(t, os.WriteFile(other+"/data", local, 0o600))
		f.to.Elsewhere = func(*kvdpb.CopyFile) []string { return []string{other} }
		require.NoError(t, f.fetch(nil))
		require.InDelta(t, want, f.tracker.Received.Load(), 1000)
		after, _ := os.ReadFile(other + "/data")
		require.True(t, bytes.Equal(local, after), "the other store's file was changed")
	}
}

func TestPiecesAreCompressedAndVerified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, bytes.Repeat([]byte("pods"), fileBytes/4))
		require.ErrorIs(t, f.fetch(func(p *kvdpb.CopyPiece) error { p.Data[len(p.Data)/2]++; return nil }), errPiece)
		require.NoError(t, f.fetch(nil))
		require.Less(t, f.tracker.Received.Load(), int64(fileBytes/10))
	})
}

func TestCompressionPausesWhenItsCPUShareIsUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Packer
		p.charge(packWindow / packShare)
		data, err := unpack(p.pack([]byte("pod")), make([]byte, 3))
		require.NoError(t, err)
		require.Equal(t, "pod", string(data))
		require.False(t, p.pack(data).Compressed)
		<-time.After(packWindow)
		require.True(t, p.pack(data).Compressed)
	})
}

func TestCopyStaysClearOfTheReserve(t *testing.T) {
	f := newFixture(t, nil)
	f.spare.Store(fileBytes - 1)
	require.ErrorIs(t, f.fetch(nil), ErrNoSpace)
	require.Zero(t, f.tracker.Received.Load())
	f.spare.Store(fileBytes)
	require.ErrorIs(t, f.fetch(func(*kvdpb.CopyPiece) error { f.spare.Store(0); return nil }), ErrNoSpace)
}

func TestRunningCopiesCountOnceForEachFile(t *testing.T) {
	l, spare := ledger{claims: map[fileKey]*claim{}}, func() int64 { return 150 }
	of := func(name string) []*file {
		return []*file{{CopyFile: &kvdpb.CopyFile{Size: 100}, key: fileKey{name: name}}}
	}
	first, sibling := of("a"), of("a")
	require.NoError(t, l.reserve(first, spare))
	require.NoError(t, l.reserve(sibling, spare))
	l.release(first)
	require.ErrorIs(t, l.reserve(of("b"), spare), ErrNoSpace)
	l.release(sibling)
	require.NoError(t, l.reserve(of("b"), spare))
}

func TestFullDiskAcceptsOnlyACopyThatFreesSpace(t *testing.T) {
	full := Disk{Free: 50 << 20, Reserve: 100 << 20}
	require.Greater(t, full.spareFor(10<<20, 1<<30), int64(10<<20))
	require.Negative(t, full.spareFor(10<<20, 0))
	nearlyFull := Disk{Free: 112 << 20, Reserve: 100 << 20}
	require.Greater(t, nearlyFull.spareFor(3<<20, 10<<20), int64(3<<20))
	require.Negative(t, nearlyFull.spareFor(3<<20, 0))
}

func TestInvalidOffersAndRequestsAreRejected(t *testing.T) {
	f := newFixture(t, nil)
	for _, files := range [][]*kvdpb.CopyFile{
		{{Name: "../data"}}, {{Name: "data", Size: -1}}, {{Name: "data", Size: 1 << 62}}, {{Name: "data"}, {Name: "data"}},
	} {
		require.ErrorContains(t, f.Fetch(t.Context(), 1, f.to, files, nil), "invalid file")
	}
	for _, req := range []*kvdpb.CopyRead{{File: 1}, {Offset: -1}, {Length: -1}, {Offset: fileBytes, Length: 1}, {Length: fileBytes}, {Kind: 9}} {
		_, err := f.source.Read(req)
		require.Error(t, err)
	}
}

func TestCopyFollowsTheRateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := newFixture(t, nil), time.Now()
		f.rate.Store(fileBytes / 20)
		require.NoError(t, f.fetch(func(*kvdpb.CopyPiece) error { f.rate.Store(0); return nil }))
		require.InDelta(t, 10, time.Since(began).Seconds(), 1)
	})
}

// unsyncedFS records the most bytes that were written between two syncs. It serves one file.
type unsyncedFS struct {
	vfs.FS
	now, most int
}

type unsyncedFile struct {
	vfs.File
	fs *unsyncedFS
}

func (u *unsyncedFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := u.FS.OpenReadWrite(name, category, opts...)
	return unsyncedFile{f, u}, err
}

func (f unsyncedFile) WriteAt(p []byte, offset int64) (int, error) {
	f.fs.now += len(p)
	f.fs.most = max(f.fs.most, f.fs.now)
	return f.File.WriteAt(p, offset)
}

func (f unsyncedFile) SyncData() error {
	f.fs.now = 0
	return f.File.SyncData()
}

func TestCopyKeepsLittleUnsyncedData(t *testing.T) {
	const size = 12 << 20
	f, disk := newFixture(t, make([]byte, size)), &unsyncedFS{FS: vfs.Default}
	f.spare.Store(size)
	f.to.FS = disk
	require.NoError(t, f.fetch(nil))
	require.Positive(t, disk.most)
	require.Less(t, disk.most, 2*maxPieceBytes)
}
