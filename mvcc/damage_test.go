package mvcc

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// badDisk fails operations of one kind on files whose path contains a given string.
type badDisk struct {
	kind errorfs.OpKind
	in   string
	err  error
	on   atomic.Bool
}

func (d *badDisk) MaybeError(op errorfs.Op) error {
	if d.on.Load() && op.Kind == d.kind && strings.Contains(op.Path, d.in) {
		return d.err
	}
	return nil
}

func (d *badDisk) String() string { return "bad disk" }

// damages receives the directories that the engine passes to OnDamage.
type damages chan string

func damageEngine(t *testing.T, fs vfs.FS) (*Engine, damages) {
	told := make(damages, 8)
	e, err := NewEngine(EngineOptions{
		FS: fs, NoBackground: true, fatal: func(msg string) { panic(msg) },
		OnFailure: func(err error) { t.Errorf("the member is to stop: %v", err) },
		OnDamage:  func(dir string, _ error) { told <- dir },
	})
	require.NoError(t, err)
	return e, told
}

// Reads of an unreadable block fail, but writes and other stores keep working. OnDamage is called
// once, with the store's directory.
func TestUnreadableBlockAffectsOnlyItsStore(t *testing.T) {
	mem := vfs.NewMem()
	before := newTestEngineOn(t, mem)
	s := openStore(t, before, "bad")
	fillSmall(t, s, 0, 8000) // more blocks than Open reads
	require.NoError(t, s.Close())

	disk := &badDisk{kind: errorfs.OpFileReadAt, in: "bad/data-0/", err: syscall.EIO}
	e, told := damageEngine(t, errorfs.Wrap(mem, disk))
	s = openStore(t, e, "bad")
	other := openStore(t, e, "good")
	disk.on.Store(true)
	for range 2 {
		sn := s.NewSnapshot()
		_, err := sn.Hash(t.Context(), keyspace.All(), 0)
		sn.Close()
		require.ErrorIs(t, err, ErrCorrupt)
		require.ErrorIs(t, err, syscall.EIO)
	}
	require.Equal(t, "bad", <-told)
	require.Empty(t, told)
	require.ErrorIs(t, s.Damage(), ErrCorrupt)
	fillSmall(t, s, 9000, 10)
	require.NoError(t, s.Flush(), "what is written needs nothing of what is lost")
	fillSmall(t, other, 0, 10)
	require.NoError(t, other.Damage())
	disk.on.Store(false)
	require.Len(t, list(t, s, keyspace.All(), RangeOptions{}), 8010)
	require.NoError(t, e.Close())
}

// An I/O error during a flush fails the store but not the member. The unflushed writes are still in
// the raft log.
func TestFlushIOErrorFailsOnlyItsStore(t *testing.T) {
	disk := &badDisk{kind: errorfs.OpFileWrite, in: ".sst", err: syscall.EIO}
	e, told := damageEngine(t, errorfs.Wrap(vfs.NewMem(), disk))
	s := openStore(t, e, "bad")
	fillSmall(t, s, 0, 10)
	disk.on.Store(true)
	require.ErrorIs(t, s.Flush(), ErrCorrupt)
	require.Equal(t, "bad", <-told)
	b := s.NewBatch()
	b.SetAppliedIndex(99)
	require.ErrorIs(t, b.Commit(), ErrCorrupt)
	disk.on.Store(false)
	require.NoError(t, e.Close())
}

// A store with missing or corrupt files must fail to open. It must never open in an older state, or
// as an empty store.
func TestOpenRejectsCorruptFiles(t *testing.T) {
	const dir = "db/data-0/"
	find := func(t *testing.T, fs vfs.FS, part string) (found []string) {
		names, err := fs.List(dir)
		require.NoError(t, err)
		for _, n := range names {
			if strings.Contains(n, part) {
				found = append(found, dir+n)
			}
		}
		require.NotEmpty(t, found, "of %v", names)
		return found
	}
	write := func(t *testing.T, fs vfs.FS, path, content string) {
		f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
		require.NoError(t, err)
		_, err = f.Write([]byte(content))
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
	manifest := func(t *testing.T, fs vfs.FS) string {
		marker := find(t, fs, manifestMarker)
		require.Len(t, marker, 1)
		return dir + marker[0][strings.LastIndex(marker[0], ".")+1:]
	}
	for name, damage := range map[string]func(*testing.T, vfs.FS){
		"table gone":     func(t *testing.T, fs vfs.FS) { require.NoError(t, fs.Remove(find(t, fs, ".sst")[0])) },
		"table empty":    func(t *testing.T, fs vfs.FS) { write(t, fs, find(t, fs, ".sst")[0], "") },
		"manifest gone":  func(t *testing.T, fs vfs.FS) { require.NoError(t, fs.Remove(manifest(t, fs))) },
		"manifest empty": func(t *testing.T, fs vfs.FS) { write(t, fs, manifest(t, fs), "") },
		"manifest bit": func(t *testing.T, fs vfs.FS) {
			// Corrupt a record other than the last, which could pass for a torn write.
			path := manifest(t, fs)
			f, err := fs.Open(path)
			require.NoError(t, err)
			b, err := io.ReadAll(f)
			require.NoError(t, errors.Join(err, f.Close()))
			_, first := chunkAt(b, 0)
			_, second := chunkAt(b, first)
			require.Less(t, first+second, len(b))
			b[first+chunkHeader] ^= 0x10
			write(t, fs, path, string(b))
		},
		"marker gone":     func(t *testing.T, fs vfs.FS) { require.NoError(t, fs.Remove(find(t, fs, "marker.manifest")[0])) },
		"format gone":     func(t *testing.T, fs vfs.FS) { require.NoError(t, fs.Remove(find(t, fs, "marker.format")[0])) },
		"options garbled": func(t *testing.T, fs vfs.FS) { write(t, fs, find(t, fs, "OPTIONS")[0], "[Options\x00\n") },
		"tables swapped": func(t *testing.T, fs vfs.FS) {
			tables := find(t, fs, ".sst")
			require.Greater(t, len(tables), 1)
			require.NoError(t, fs.Rename(tables[0], dir+"x"))
			require.NoError(t, fs.Rename(tables[1], tables[0]))
			require.NoError(t, fs.Rename(dir+"x", tables[1]))
		},
		"generation gone": func(t *testing.T, fs vfs.FS) {
			require.NoError(t, fs.Rename("db/data-0", "db/data-1"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			mem := vfs.NewMem()
			before := newTestEngineOn(t, mem)
			s := openStore(t, before, "db")
			for i := range 3 {
				fillSmall(t, s, 1000*i, 100*(i+1))
				require.NoError(t, s.Flush())
			}
			require.NoError(t, s.Close())
			damage(t, mem)

			e, _ := damageEngine(t, mem)
			_, err := e.Open("db")
			require.ErrorIs(t, err, ErrCorrupt)
			require.ErrorContains(t, err, "db")
			openStore(t, e, "other")
			require.NoError(t, e.Close())
		})
	}
}

// Running out of file descriptors, or finding a newer format, is not reported as corruption.
func TestTooManyOpenFilesOrNewerFormatIsNotReportedAsCorruption(t *testing.T) {
	disk := &badDisk{kind: errorfs.OpOpen, in: "MANIFEST", err: syscall.EMFILE}
	mem := vfs.NewMem()
	e, told := damageEngine(t, errorfs.Wrap(mem, disk))
	s := openStore(t, e, "db")
	fillSmall(t, s, 0, 10)
	require.NoError(t, s.Close())
	disk.on.Store(true)
	_, err := e.Open("db")
	require.ErrorIs(t, err, syscall.EMFILE)
	require.NotErrorIs(t, err, ErrCorrupt)
	disk.on.Store(false)
	s = openStore(t, e, "db")
	require.EqualValues(t, 10, s.LastRevision())
	require.NoError(t, s.Close())

	f, err := mem.Create(fmt.Sprintf("db/data-0/%s999999.999", formatMarker), vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	_, err = e.Open("db")
	require.ErrorContains(t, err, "upgrade this member")
	require.NotErrorIs(t, err, ErrCorrupt)
	require.Empty(t, told)
	require.NoError(t, e.Close())
}
