package disk

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func at(t *testing.T, d *Disk, path string) Place {
	p, errno := d.Resolve(d.Root, path, false)
	require.Zero(t, errno, path)
	return p
}

func create(t *testing.T, d *Disk, path string, dir bool) *Node {
	n, errno := d.Create(at(t, d, path), dir, "")
	require.Zero(t, errno, path)
	return n
}

func content(n *Node) []byte {
	b := make([]byte, n.Size)
	n.ReadAt(b, 0)
	return b
}

func TestPowerLossKeepsSyncedDataAndMayTruncateUnsyncedWrite(t *testing.T) {
	synced, unsynced := bytes.Repeat([]byte("s"), 5000), bytes.Repeat([]byte("u"), 3000)
	sizes := map[int64]bool{}
	for seed := range uint64(100) {
		d := New()
		f := create(t, d, "f", false)
		d.BeginSync(d.Root)()
		require.Zero(t, d.WriteAt(f, synced, 0))
		complete := d.BeginSync(f)
		require.Zero(t, d.WriteAt(f, unsynced, 5000))
		complete()
		d.LosePower(rand.New(rand.NewPCG(seed, 0)))
		require.GreaterOrEqual(t, f.Size, int64(5000))
		require.Equal(t, append(bytes.Clone(synced), unsynced...)[:f.Size], content(f))
		sizes[f.Size] = true
	}
	require.True(t, sizes[5000] && sizes[8000] && sizes[6144], "the write is lost, kept or torn: %v", sizes)
}

func TestRenameIsAtomicAndDurableOnlyAfterItsDirectoryIsSynced(t *testing.T) {
	outcomes := func(synced string) map[string]bool {
		found := map[string]bool{}
		for seed := range uint64(30) {
			d := New()
			dir := create(t, d, "dir", true)
			d.SyncAll()
			create(t, d, "dir/new", false)
			require.Zero(t, d.Rename(at(t, d, "dir/new"), at(t, d, "dir/final")))
			d.BeginSync(at(t, d, synced).Node)()
			d.LosePower(rand.New(rand.NewPCG(seed, 0)))
			found[strings.Join(dir.Names(), ",")] = true
		}
		return found
	}
	require.Equal(t, map[string]bool{"": true, "new": true, "final": true}, outcomes("/"))
	require.Equal(t, map[string]bool{"final": true}, outcomes("dir"))
}

func TestFullDiskFreesSpaceOnlyWhenLastHardLinkIsRemoved(t *testing.T) {
	d := New()
	ballast, f := create(t, d, "ballast", false), create(t, d, "f", false)
	require.Zero(t, d.Resize(ballast, 1<<20))
	require.Zero(t, d.Link(at(t, d, "link"), ballast))
	d.Fill(0)
	for _, name := range []string{"ballast", "link"} {
		require.Equal(t, syscall.ENOSPC, d.WriteAt(f, []byte("x"), 0))
		require.Zero(t, d.Remove(at(t, d, name), false))
	}
	require.Zero(t, d.WriteAt(f, []byte("x"), 0))
}

func TestWritesFailAtCapacityUntilSpaceIsFreed(t *testing.T) {
	d := New()
	f, page := create(t, d, "f", false), make([]byte, PageSize)
	d.SetCapacity(4 * PageSize)
	pagesThatFit := func() (pages int) {
		for pages < 10 && d.WriteAt(f, page, f.Size) == 0 {
			pages++
		}
		require.Zero(t, d.Resize(f, 0))
		return pages
	}
	require.Equal(t, 4, pagesThatFit())
	require.Equal(t, 4, pagesThatFit())
	d.Fill(PageSize)
	require.Equal(t, 1, pagesThatFit())
}
