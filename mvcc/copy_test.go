package mvcc

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func checkpoint(t *testing.T, s *Store) *transfer.Checkpoint {
	cp := s.Copies().Checkpoint()
	require.NoError(t, cp.Complete(t.Context()))
	return cp
}

// stageCopy copies a store's files without installing them, and returns the bytes sent.
func stageCopy(t *testing.T, from, to *Store) (int64, error) {
	return stageCheckpoint(t, checkpoint(t, from), to)
}

func stageCheckpoint(t *testing.T, cp *transfer.Checkpoint, to *Store) (int64, error) {
	defer cp.Close()
	source, err := transfer.NewSource(cp, &transfer.Packer{})
	require.NoError(t, err)
	staging, err := to.Copies().Stage(cp.Index, 0)
	require.NoError(t, err)
	var tracker transfer.Tracker
	r := transfer.NewReceiver(&tracker, func() transfer.Disk { return transfer.Disk{Free: 1 << 40} }, func() int64 { return 0 })
	err = r.Fetch(t.Context(), 1, staging, source.Files, func(_ context.Context, req *kvdpb.CopyRead) (*kvdpb.CopyPiece, error) {
		return source.Read(req)
	})
	return tracker.Received.Load(), err
}

func TestCommittedCopyIsInstalledAfterACrash(t *testing.T) {
	mem := vfs.NewCrashableMem()
	from, to := openStore(t, newTestEngine(t), "from"), openStore(t, newTestEngineOn(t, mem), "to")
	crash := func() {
		mem = mem.CrashClone(vfs.CrashCloneCfg{})
		to = openStore(t, newTestEngineOn(t, mem), "to")
	}
	want := putLarge(t, from, "a", 1)
	_, err := stageCopy(t, from, to)
	require.NoError(t, err)
	crash()
	require.Zero(t, to.AppliedIndex())
	require.NoError(t, to.Copies().Discard(1))
	require.NoError(t, to.Copies().Install(1))
	crash()
	require.Equal(t, want, getValue(t, to, "a", 1))

	// A stream can replace a copy.
	want = putLarge(t, from, "b", 1)
	var stream bytes.Buffer
	sn := from.NewSnapshot()
	defer sn.Close()
	require.NoError(t, from.WriteSnapshot(sn, &stream, nil))
	require.NoError(t, to.ReadSnapshot(&stream, nil))
	require.Equal(t, want, getValue(t, to, "b", 2))
}

func TestCopyCanBeCheckpointedBeforeItsFirstWrite(t *testing.T) {
	from := openStore(t, newTestEngine(t), "from")
	want := putLarge(t, from, "a", 1)
	for range 2 {
		to := openStore(t, newTestEngine(t), "to")
		_, err := stageCopy(t, from, to)
		require.NoError(t, err)
		require.NoError(t, to.Copies().Install(1))
		require.Equal(t, want, getValue(t, to, "a", 1))
		from = to
	}
}

func TestWritesContinueWhileACheckpointWaitsForItsFlush(t *testing.T) {
	slow, release := context.WithTimeout(t.Context(), time.Minute)
	defer release()
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, tableSuffix) {
			<-slow.Done()
		}
		return nil
	}))
	from, to := openStore(t, newTestEngineOn(t, disk), "from"), openStore(t, newTestEngine(t), "to")
	apply(t, from, 1, put("a", "before", 1))
	cp := from.Copies().Checkpoint()
	apply(t, from, 2, put("a", "after", 2))
	require.NoError(t, slow.Err(), "the writer waited for the flush")

	release()
	require.NoError(t, cp.Complete(t.Context()))
	_, err := stageCheckpoint(t, cp, to)
	require.NoError(t, err)
	require.NoError(t, to.Copies().Install(1))
	require.EqualValues(t, 1, to.LastRevision())
	require.Equal(t, "before", getValue(t, to, "a", 1))
}

func TestCheckpointFailsIfALaterWriteWasFlushed(t *testing.T) {
	var s *Store
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		// Pebble checks that the directory is new just before it selects the files to link.
		if op.Kind == errorfs.OpStat && strings.Contains(op.Path, sendPrefix) {
			return s.Flush()
		}
		return nil
	}))
	s = openStore(t, newTestEngineOn(t, disk), "store")
	apply(t, s, 1, put("a", "before", 1))
	cp := s.Copies().Checkpoint()
	apply(t, s, 2, put("a", "after", 2))
	require.ErrorIs(t, cp.Complete(t.Context()), transfer.ErrOvertaken)
	cp.Close()
	require.NoError(t, s.checkNoCopies(s.current.Load()))
}

func TestCheckpointOfAClosedStoreFails(t *testing.T) {
	s := openStore(t, newTestEngine(t), "store")
	apply(t, s, 1, put("a", "value", 1))
	cp := s.Copies().Checkpoint()
	defer cp.Close()
	require.NoError(t, s.Close())
	require.ErrorIs(t, cp.Complete(t.Context()), ErrClosed)
}

func TestUnusedCopyIsReusedOrDiscarded(t *testing.T) {
	from, to := openStore(t, newTestEngine(t), "from"), openStore(t, newTestEngine(t), "to")
	value := putLarge(t, from, "a", 1)
	_, err := stageCopy(t, from, to)
	require.NoError(t, err)
	apply(t, from, 2, put("b", "small", 1))
	sent, err := stageCopy(t, from, to)
	require.NoError(t, err)
	require.Less(t, int(sent), len(value)/2)

	require.ErrorContains(t, to.Erase(t.Context()), "being copied")
	require.NoError(t, to.Copies().Discard(0))
	require.NoError(t, to.checkNoCopies(to.current.Load()))
	require.ErrorIs(t, to.Copies().Install(2), ErrCorrupt)
}

func TestEraseFailsWhileACheckpointIsSent(t *testing.T) {
	s := openStore(t, newTestEngine(t), "store")
	cp := checkpoint(t, s)
	require.ErrorContains(t, s.Erase(t.Context()), "being copied")
	cp.Close()
	require.NoError(t, s.checkNoCopies(s.current.Load()))
}

func TestCorruptBlockInACopyIsBlamedOnTheSender(t *testing.T) {
	for _, suffix := range []string{tableSuffix, valuesSuffix} {
		dir := t.TempDir()
		e := newTestEngineOn(t, vfs.Default)
		from, to := openStore(t, e, dir+"/a/store"), openStore(t, e, dir+"/b/store")
		putLarge(t, from, "a", 1)
		cp := checkpoint(t, from) // shares the file that is damaged next
		f, err := os.OpenFile(filesOf(t, vfs.Default, from.dir+"/"+firstGeneration, suffix)[0], os.O_WRONLY, 0)
		require.NoError(t, err)
		_, err = f.WriteAt([]byte("damage"), 20)
		require.NoError(t, err)
		require.NoError(t, f.Close())

		_, err = stageCheckpoint(t, cp, to)
		require.ErrorContains(t, err, "on the sender")
		require.ErrorIs(t, from.Damage(), ErrCorrupt)
		require.NoError(t, to.Damage())
		require.Nil(t, from.Copies().Checkpoint())
	}
}

func TestFilesSharedAfterASplitAreCopiedOnce(t *testing.T) {
	s, dir := newSplitStore(t), t.TempDir()
	e, total := newTestEngineOn(t, s.disk), int64(0)
	for i, from := range s.parts {
		apply(t, from, from.LastRevision())
		to := openStore(t, e, fmt.Sprint(dir, "/", i))
		sent, err := stageCopy(t, from, to)
		require.NoError(t, err)
		require.NoError(t, to.Copies().Install(from.AppliedIndex()))
		require.EqualValues(t, 1, to.separation(0).TargetGarbageRatio, "the files must wait for the sibling")
		s.parts[i], total = to, total+sent
	}
	require.Less(t, total, int64(splitStoreBytes*11/10))
	s.settle(t)
	s.check(t, splitStoreBytes, true)
}

func TestSenderKeepsSharingItsFiles(t *testing.T) {
	s := newSplitStore(t)
	func() {
		for range 4 {
			defer checkpoint(t, s.parts[0]).Close()
		}
		s.settle(t)
	}()
	s.check(t, splitStoreBytes, true)
}

func TestSurplusOfACopyIsReportedUntilItIsFreed(t *testing.T) {
	s := newSplitStore(t)
	from := s.parts[0]
	apply(t, from, from.LastRevision())
	surplus := func() int64 { return from.SurplusBytes() + s.parts[1].SurplusBytes() }
	require.InDelta(t, 0, surplus(), splitStoreBytes/10, "shared files")
	cp := checkpoint(t, from)
	require.InDelta(t, 0, surplus(), splitStoreBytes/10, "with a checkpoint")
	cp.Close()

	dir := t.TempDir()
	to := openStore(t, newTestEngineOn(t, s.disk), dir+"/copy")
	_, err := stageCopy(t, from, to)
	require.NoError(t, err)
	require.NoError(t, to.Copies().Install(from.AppliedIndex()))
	require.InDelta(t, splitStoreBytes/2, to.SurplusBytes(), splitStoreBytes/10, "the other half's values")
	s.parts = []*Store{to}
	s.settle(t)
	require.Zero(t, to.SurplusBytes())
}

func TestFullSenderFreesFilesThatAreNotBeingSent(t *testing.T) {
	s := newSplitStore(t)
	other := openStore(t, s.parts[0].engine, s.parts[0].dir+"-other")
	defer checkpoint(t, other).Close()
	require.NoError(t, s.parts[1].Close())
	require.NoError(t, os.RemoveAll(s.parts[1].dir))
	s.parts = s.parts[:1]
	s.disk.free.Store(2 * splitStoreBytes)
	s.settle(t)
	s.check(t, splitStoreBytes/2, false)
}

func TestCopyAcceptsOnlyTheNamesOfDatabaseFiles(t *testing.T) {
	for _, name := range []string{"", "..", "../000001.sst", "/000001.sst", "000001.sst\n", "LOCK", "marker.manifest.1.../MANIFEST-1"} {
		require.False(t, copiedFile.MatchString(name), "%q", name)
	}
}
