package diskfs

import (
	"io/fs"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// failingFS is a file system that fails with the error in lacks, unless that is nil.
type failingFS struct {
	vfs.FS
	lacks error
	// preallocated is the total number of preallocated bytes.
	preallocated int64
}

func (p *failingFS) fail(op, name string) error {
	if p.lacks == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: name, Err: p.lacks}
}

func (p *failingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := p.fail("create", name); err != nil {
		return nil, err
	}
	f, err := p.FS.Create(name, category)
	return &poorFile{f, p}, err
}

func (p *failingFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := p.fail("open", name); err != nil {
		return nil, err
	}
	return p.FS.Open(name, opts...)
}

func (p *failingFS) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	if err := p.fail("open", name); err != nil {
		return nil, err
	}
	return p.FS.OpenReadWrite(name, category, opts...)
}

func (p *failingFS) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if err := p.FS.Rename(from, to); err != nil {
		return nil, err
	}
	if err := p.fail("open", to); err != nil {
		return nil, err
	}
	return p.FS.OpenReadWrite(to, category)
}

type poorFile struct {
	vfs.File
	p *failingFS
}

func (f *poorFile) Write(b []byte) (int, error) {
	if err := f.p.fail("write", "file"); err != nil {
		n, _ := f.File.Write(b[:1]) // a full disk accepts a partial write
		return n, err
	}
	return f.File.Write(b)
}

func (f *poorFile) Preallocate(_, length int64) error {
	f.p.preallocated += length
	return nil
}

func TestWritesWaitForDiskSpace(t *testing.T) {
	for _, quotaError := range []error{syscall.ENOSPC, syscall.EDQUOT} {
		t.Run(quotaError.Error(), func(t *testing.T) { testWritesWaitForDiskSpace(t, quotaError) })
	}
}

func testWritesWaitForDiskSpace(t *testing.T, quotaError error) {
	disk := &failingFS{FS: vfs.NewMem(), lacks: quotaError}
	asked := 0
	store := NewRetrying(disk, Relief{Full: func(urgent bool) {
		require.True(t, urgent)
		// On the first attempt, another program takes the freed space.
		if asked++; asked%2 == 0 {
			disk.lacks = nil
		}
	}})
	f, err := store.Create("log", "pebble-wal")
	require.NoError(t, err)
	require.Equal(t, 2, asked)
	disk.lacks = quotaError
	n, err := f.Write([]byte("abcdef"))
	require.NoError(t, err)
	require.Equal(t, 6, n)
	require.Equal(t, 4, asked)
	require.NoError(t, f.Close())
	f, err = store.Open("log")
	require.NoError(t, err)
	got := make([]byte, 6)
	_, err = f.Read(got)
	require.NoError(t, err)
	require.Equal(t, "abcdef", string(got), "nothing twice, nothing left out")

	disk.lacks = quotaError
	spool, err := store.OpenReadWrite("000001.cmds", vfs.WriteCategoryUnspecified)
	require.NoError(t, err, "opening for writing may create a file")
	require.NoError(t, spool.Close())
	require.NoError(t, f.Close())

	disk.lacks = syscall.EIO
	_, err = store.Create("log2", "pebble-wal")
	require.ErrorIs(t, err, syscall.EIO, "no other error is hidden")
	require.Equal(t, 6, asked)
}

func TestCompactionFailsOnFullDisk(t *testing.T) {
	disk := &failingFS{FS: vfs.NewMem(), lacks: syscall.EDQUOT}
	asked := 0
	store := NewRetrying(disk, Relief{Full: func(urgent bool) {
		require.False(t, urgent)
		asked++
	}})
	_, err := store.Create("table", "pebble-compaction")
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.ErrorIs(t, err, syscall.EDQUOT, "the cause is not hidden")
	require.Equal(t, 1, asked)
}

func TestNoPreallocationWhenDiskSpaceIsLow(t *testing.T) {
	disk, free := &failingFS{FS: vfs.NewMem()}, int64(399)
	store := NewRetrying(disk, Relief{Full: func(bool) {}, Free: func() int64 { return free }})
	f, err := store.Create("log", "pebble-wal")
	require.NoError(t, err)
	require.NoError(t, f.Preallocate(0, 100))
	require.Zero(t, disk.preallocated)
	free++
	require.NoError(t, f.Preallocate(0, 100))
	require.EqualValues(t, 100, disk.preallocated)
	require.NoError(t, f.Close())
}

func TestOpenRetriesUntilFileDescriptorIsFree(t *testing.T) {
	for _, lacks := range []error{syscall.EMFILE, syscall.ENFILE} {
		disk, left := &failingFS{FS: vfs.NewMem(), lacks: lacks}, 3
		store := NewRetrying(disk, Relief{Crowded: func() bool {
			if left--; left == 0 {
				disk.lacks = nil
			}
			return left >= 0
		}})
		f, err := store.Create("a", "pebble-wal")
		require.NoError(t, err)
		require.NoError(t, f.Close())
		require.Zero(t, left)

		disk.lacks, left = lacks, 1
		f, err = store.ReuseForWrite("a", "b", "pebble-wal")
		require.NoError(t, err, "it has its new name already")
		require.NoError(t, f.Close())

		disk.lacks = lacks
		_, err = store.Open("b")
		require.ErrorIs(t, err, lacks, "there is no use in trying again")
	}
}

func TestDeletionsDoNotWaitBehindAWriteThatWaitsForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, freed := &failingFS{FS: vfs.NewMem(), lacks: syscall.ENOSPC}, make(chan struct{})
		require.NoError(t, disk.MkdirAll("a", 0o700))
		require.NoError(t, disk.MkdirAll("b/c", 0o700))
		store := NewRetrying(disk, Relief{Full: func(bool) { <-freed }})
		go func() {
			if f, err := store.Create("table", "pebble-memtable-flush"); err == nil {
				_ = f.Close()
			}
		}()
		synctest.Wait()
		require.NoError(t, store.Remove("a"))
		require.NoError(t, store.RemoveAll("b"))
		disk.lacks = nil
		close(freed)
		synctest.Wait()
		names, err := disk.List("")
		require.NoError(t, err)
		require.Equal(t, []string{"table"}, names)
	})
}
