package host

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// make test-capacity tests the effect on real disks.
func TestRaftLogUsesSmallerFilesOnlyOnDisksBelow2GiB(t *testing.T) {
	for disk, want := range map[int64]int64{64 << 20: 1 << 20, 512 << 20: 2 << 20, 2 << 30: 8 << 20, 1 << 40: 8 << 20} {
		require.Equal(t, want, logMemtableFor(disk), "a disk of %d MiB", disk>>20)
	}
}
