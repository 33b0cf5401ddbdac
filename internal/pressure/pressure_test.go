package pressure

import (
	"fmt"
	"maps"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

const ms = time.Millisecond

// psi returns the PSI files with the given stall times for CPU, disk and memory.
func psi(pattern string, stalled ...time.Duration) map[string]string {
	files := map[string]string{}
	for i, stall := range stalls {
		files[fmt.Sprintf(pattern, stall.resource)] = fmt.Sprintf("some avg10=0.00 total=%d\nfull avg10=0.00 total=0\n", stalled[i].Microseconds())
	}
	return files
}

func TestEachShortageIsDetectedAndEnds(t *testing.T) {
	const host, group = "proc/pressure/%s", "sys/fs/cgroup/%s.pressure"
	otherContainers := psi(host, 900*ms, 900*ms, 900*ms)
	maps.Copy(otherContainers, psi(group, 0, 0, 0))
	// Each case describes one second in a container with half a CPU.
	for name, c := range map[string]struct {
		files map[string]string
		cpu   time.Duration
		heap  float64
		want  bool
	}{
		"moderate use":      {files: psi(group, 300*ms, 300*ms, 10*ms), cpu: 300 * ms, heap: 0.7},
		"quota used up":     {cpu: 450 * ms, want: true},
		"heap full":         {heap: 0.95, want: true},
		"waiting for CPU":   {files: psi(group, 600*ms, 0, 0), want: true},
		"waiting for disk":  {files: psi(host, 0, 600*ms, 0), want: true},
		"reclaiming":        {files: psi(group, 0, 0, 200*ms), want: true},
		"other containers":  {files: otherContainers},
		"no PSI, half idle": {files: map[string]string{"proc/stat": "cpu  50 0 0 50 0 0 0 0 500 0\n"}},
		"no PSI, disk busy": {files: map[string]string{"proc/stat": "cpu  20 0 0 10 70 0 0 0 0 0\n"}, want: true},
		"nonsense":          {files: map[string]string{"proc/stat": "cpu x", "proc/pressure/cpu": "total="}},
	} {
		synctest.Test(t, func(t *testing.T) {
			used, heap := time.Hour, 0.0
			g := gauge{root: t.TempDir() + "/", cpuTime: func() time.Duration { return used }, heapShare: func() float64 { return heap }}
			writeFiles(t, g.root, map[string]string{"sys/fs/cgroup/cpu.max": "50000 100000\n"})
			require.False(t, g.short(), name)

			time.Sleep(time.Second)
			writeFiles(t, g.root, c.files)
			used, heap = used+c.cpu, c.heap
			require.Equal(t, c.want, g.short(), name)
			require.Equal(t, name == "quota used up" || name == "waiting for CPU", g.shortage().cpu, name)
			heap = 0
			require.Equal(t, c.want, g.short(), "%s: the sample is still valid", name)
			time.Sleep(sampleInterval)
			require.False(t, g.short(), name)
		})
	}
}

func TestResizedContainerGetsItsNewQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := gauge{root: t.TempDir() + "/", cpuTime: func() time.Duration { return 1 }}
		require.EqualValues(t, runtime.GOMAXPROCS(0), g.cpus())
		writeFiles(t, g.root, map[string]string{"sys/fs/cgroup/cpu.max": "25000 100000\n"})
		time.Sleep(LimitsInterval)
		require.Equal(t, 0.25, g.cpus())
	})
}

func TestSimulatedProcessIgnoresTheMachine(t *testing.T) {
	g := gauge{root: t.TempDir() + "/", cpuTime: func() time.Duration { return 0 }, heapShare: func() float64 { return 1 }}
	writeFiles(t, g.root, map[string]string{"sys/fs/cgroup/cpu.max": "25000 100000\n"})
	require.False(t, g.short())
	require.EqualValues(t, runtime.GOMAXPROCS(0), g.cpus())
}
