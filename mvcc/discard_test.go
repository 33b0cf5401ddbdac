package mvcc

import (
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// crowdedDisk is a disk that, once filled, has no space until the data files of the store "old"
// are both removed and closed.
type crowdedDisk struct {
	vfs.FS
	filled atomic.Bool
	open   atomic.Int64
}

func (d *crowdedDisk) full() bool {
	names, _ := d.List("old/" + firstGeneration)
	held := d.open.Load() > 0
	for _, name := range names {
		held = held || isDataFile(name)
	}
	if !held {
		d.filled.Store(false)
	}
	return d.filled.Load()
}

func (d *crowdedDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if d.filled.Load() && d.full() {
		return nil, syscall.ENOSPC
	}
	return d.FS.Create(name, category)
}

func (d *crowdedDisk) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := d.FS.Open(name, opts...)
	if err != nil || !isDataFile(name) || !strings.HasPrefix(name, "old/") {
		return f, err
	}
	d.open.Add(1)
	return heldFile{f, d}, nil
}

type heldFile struct {
	vfs.File
	disk *crowdedDisk
}

func (f heldFile) Close() error {
	f.disk.open.Add(-1)
	return f.File.Close()
}

func TestStoreThatWillBeDeletedClosesOnAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &crowdedDisk{FS: vfs.NewMem()}
		e, damaged := damageEngine(t, diskfs.NewRetrying(disk, diskfs.Relief{Full: func(bool) {
			for disk.full() {
				time.Sleep(time.Second)
			}
		}}))
		defer e.Close()
		e.opts.DiskFull = disk.filled.Load
		old, kept := openStore(t, e, "old"), openStore(t, e, "older")
		for _, s := range []*Store{old, kept} {
			putLarge(t, s, "flushed", 1)
			require.NoError(t, s.Flush())
			putLarge(t, s, "in memory", 1)
		}
		defer e.DiscardIfDiskFills("old")()
		time.Sleep(time.Minute)
		require.Len(t, list(t, old, keyspace.All(), RangeOptions{}), 2, "the store is intact while the disk has space")
		require.Positive(t, disk.open.Load())

		disk.filled.Store(true)
		flushed := make(chan error)
		go func() { flushed <- kept.Flush() }()
		require.NoError(t, old.Close())
		require.NoError(t, <-flushed)
		require.Len(t, list(t, kept, keyspace.All(), RangeOptions{}), 2)
		require.Empty(t, damaged)
	})
}

func TestDiscardedStoreRejectsReadsAndWritesWithoutReportingDamage(t *testing.T) {
	e, damaged := damageEngine(t, vfs.Default)
	defer e.Close()
	dir := t.TempDir()
	s := openStore(t, e, dir+"/shards/1-1")
	putLarge(t, s, "flushed", 1)
	require.NoError(t, s.Flush())
	require.NoError(t, e.Discard(dir))

	sn := s.NewSnapshot()
	_, err := sn.Hash(t.Context(), keyspace.All(), 0)
	sn.Close()
	require.ErrorIs(t, err, ErrCorrupt)
	b := s.NewBatch()
	b.SetAppliedIndex(99)
	require.ErrorIs(t, b.Commit(), ErrCorrupt)
	s.checkLostFiles()
	require.Empty(t, damaged)
	require.NoError(t, s.Close())
	require.NoError(t, e.Discard(dir+"/missing"))
}
