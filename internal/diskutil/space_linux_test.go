package diskutil

import (
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestDiskSizeIsComputedFromStatfsFragmentSizeNotBlockSize(t *testing.T) {
	// A network file system reports a transfer size of 1 MiB and a block size of 4 KiB.
	st := unix.Statfs_t{Bsize: 1 << 20, Frsize: 4096, Blocks: 1000, Bfree: 600, Bavail: 500}
	require.Equal(t, DiskSize{Total: 1000 * 4096, Free: 500 * 4096}, sizeOf(&st))
	st.Frsize = 0
	require.Equal(t, DiskSize{Total: 1000 << 20, Free: 500 << 20}, sizeOf(&st))
}
