package process

import (
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

func TestSpareProcsLastOnlyWhileTheyAreWanted(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(runtime.NumCPU()))
	defer spare.allowed.Store(false)
	synctest.Test(t, func(t *testing.T) {
		WantSpareProcs()
		synctest.Wait()
		require.False(t, HasSpareProcs(), "a program that embeds kvd keeps its GOMAXPROCS")

		AllowSpareProcs()
		for range 100 {
			WantSpareProcs()
			timeutil.Sleep(t.Context(), time.Second)
			require.Equal(t, runtime.NumCPU()+spareProcs, runtime.GOMAXPROCS(0))
			require.Equal(t, runtime.NumCPU(), CPUs())
		}
		timeutil.Sleep(t.Context(), 2*spareFor)
		require.False(t, HasSpareProcs())
		require.LessOrEqual(t, runtime.GOMAXPROCS(0), runtime.NumCPU())
	})
}
