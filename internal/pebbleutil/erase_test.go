package pebbleutil

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

type sizedFS struct {
	vfs.FS
	usage vfs.DiskUsage
}

func (f sizedFS) GetDiskUsage(string) (vfs.DiskUsage, error) { return f.usage, nil }

func TestSpareSpaceShrinksWithTheDisk(t *testing.T) {
	check := func(freeMiB, totalMiB uint64) error {
		return CheckSpace(sizedFS{usage: vfs.DiskUsage{AvailBytes: freeMiB << 20, TotalBytes: totalMiB << 20}}, "dir", 1<<20)
	}
	require.NoError(t, check(5, 64))
	require.ErrorContains(t, check(4, 64), "needs 5 MiB")
	require.NoError(t, check(65, 100_000))
	require.ErrorContains(t, check(64, 100_000), "needs 65 MiB")
}
