package process

import (
	"os"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

func TestAllThreadsGetShortTimeSlicesAndKeepTheirPriority(t *testing.T) {
	t.Setenv("INVOCATION_ID", "")
	before, err := unix.SchedGetAttr(0, 0)
	if err != nil || before.Policy != unix.SCHED_NORMAL || before.Runtime <= shortSlice {
		t.Skip("this process cannot shorten its time slices")
	}
	requireSlices := func(want uint64) {
		threads, err := os.ReadDir("/proc/self/task")
		require.NoError(t, err)
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			attr, err := unix.SchedGetAttr(id, 0)
			require.NoError(t, err)
			require.Equal(t, want, attr.Runtime)
			require.Equal(t, before.Nice, attr.Nice)
		}
	}
	UseShortSlices(true)
	requireSlices(before.Runtime) // as in a program that embeds kvd

	AllowSpareProcs()
	defer spare.allowed.Store(false)
	UseShortSlices(true)
	requireSlices(shortSlice)
	UseShortSlices(false)
	requireSlices(before.Runtime)
}
