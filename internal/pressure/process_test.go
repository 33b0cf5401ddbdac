package pressure

import (
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCPUAndMemoryUseAreReported(t *testing.T) {
	cpu, memory := CPUTime(), ResidentMemory()
	require.Positive(t, memory)
	taken := make([]byte, 64<<20)
	for again := true; again; again = CPUTime() <= cpu {
		for i := 0; i < len(taken); i += 1 << 10 {
			taken[i]++
		}
	}
	require.Greater(t, ResidentMemory(), memory+32<<20)
	runtime.KeepAlive(taken)
}
