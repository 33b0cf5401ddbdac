package pressure

import (
	"math"
	"runtime"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
	"time"
)

// LimitsInterval is how often the cgroup's limits are read, because a container can be resized.
const LimitsInterval = 10 * time.Second

// BusyPercent is the CPU usage from which a process counts as overloaded. Background work then
// slows down, followers serve its gets, and by default the scheduler spreads its load.
const BusyPercent = 80

const (
	// sampleInterval is the shortest time between two samples. It is the usual period of a CPU
	// quota, within which a process can exceed the quota.
	sampleInterval = 100 * time.Millisecond

	busyCPUs = BusyPercent / 100.0
	fullHeap = 0.9
)

// stalls lists the resources that PSI covers, and the share of time that tasks may wait for each.
// Some waiting for a CPU or a sync is normal, whereas waiting for memory is not.
var stalls = [...]struct {
	resource string
	limit    float64
}{{"cpu", 0.5}, {"io", 0.5}, {"memory", 0.1}}

var system = gauge{root: "/", cpuTime: CPUTime, heapShare: heapShare}

// Short reports whether the process is short of CPU, disk or memory. The first call after a pause
// describes the average over that pause.
func Short() bool { return system.short() }

// ShortOfCPU is like [Short], but considers only the CPUs.
func ShortOfCPU() bool { return system.shortage().cpu }

// RecentCPUShare returns the share of its CPUs that the process has used. It describes the time
// between two calls that were at least a second apart, and is 0 at first.
func RecentCPUShare() float64 { return system.recentCPUShare() }

// CPUs returns how many CPUs the process may use: GOMAXPROCS, or the cgroup's quota if that is
// lower. Go itself rounds a quota up, to at least 2.
func CPUs() float64 { return system.cpus() }

// WholeCPUs returns CPUs, rounded up.
func WholeCPUs() int { return int(math.Ceil(CPUs())) }

// CPUShare returns the share of its CPUs that a process has used in the elapsed time.
func CPUShare(used, elapsed time.Duration, cpus float64) float64 {
	return used.Seconds() / elapsed.Seconds() / cpus
}

// gauge measures the pressure on a system whose /proc and /sys are below root.
type gauge struct {
	root      string
	cpuTime   func() time.Duration
	heapShare func() float64

	mu struct {
		sync.Mutex
		// groups holds the directories of the process's cgroups, and quota their CPU limit.
		groups   []string
		quota    float64
		limitsAt time.Time

		last  sample
		short shortage

		lastCPU  sample
		cpuShare float64

		machine   Machine
		machineAt time.Time
	}
}

// shortage says whether the CPUs are short, and whether the disk or memory is.
type shortage struct{ cpu, other bool }

// sample holds cumulative counters. A counter that is unavailable is 0.
type sample struct {
	at      time.Time
	cpuTime time.Duration
	stalled [len(stalls)]time.Duration
	// busyTicks and allTicks are the machine's CPU times. They are read only without PSI.
	busyTicks, allTicks int64
}

func (g *gauge) cpus() float64 {
	if g.cpuTime() == 0 {
		return float64(runtime.GOMAXPROCS(0))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.cpusLocked()
}

func (g *gauge) cpusLocked() float64 {
	if time.Since(g.mu.limitsAt) >= LimitsInterval {
		g.mu.groups = groupDirs(g.root, "cpu")
		g.mu.quota, g.mu.limitsAt = groupCPUs(g.mu.groups), time.Now()
	}
	return min(g.mu.quota, float64(runtime.GOMAXPROCS(0)))
}

func (g *gauge) recentCPUShare() float64 {
	now := sample{at: time.Now(), cpuTime: g.cpuTime()}
	g.mu.Lock()
	defer g.mu.Unlock()
	if last := g.mu.lastCPU; now.cpuTime > 0 && now.at.Sub(last.at) >= time.Second {
		g.mu.lastCPU, g.mu.cpuShare = now, CPUShare(now.cpuTime-last.cpuTime, now.at.Sub(last.at), g.cpusLocked())
	}
	return g.mu.cpuShare
}

func (g *gauge) short() bool { return g.shortage() != shortage{} }

func (g *gauge) shortage() shortage {
	now := sample{at: time.Now(), cpuTime: g.cpuTime()}
	if now.cpuTime == 0 {
		return shortage{}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if last := g.mu.last; now.at.Sub(last.at) >= sampleInterval {
		cpus := g.cpusLocked()
		if !now.readStalls(g.root, g.mu.groups) {
			now.readTicks(g.root)
		}
		g.mu.last, g.mu.short = now, now.shortageSince(last, cpus)
		g.mu.short.other = g.mu.short.other || g.heapShare() >= fullHeap
	}
	return g.mu.short
}

func (s *sample) shortageSince(last sample, cpus float64) (short shortage) {
	if last.at.IsZero() {
		return short
	}
	elapsed := s.at.Sub(last.at)
	short.cpu = CPUShare(s.cpuTime-last.cpuTime, elapsed, cpus) >= busyCPUs
	for i, stall := range stalls {
		switch {
		case float64(s.stalled[i]-last.stalled[i]) < stall.limit*float64(elapsed):
		case stall.resource == "cpu":
			short.cpu = true
		default:
			short.other = true
		}
	}
	// These ticks include waiting for the disk, so they do not show that the CPUs are short.
	if ticks := s.allTicks - last.allTicks; ticks > 0 && float64(s.busyTicks-last.busyTicks) >= busyCPUs*float64(ticks) {
		short.other = true
	}
	return short
}

// readStalls reads the PSI of the innermost cgroup that has it, or else the machine's. It reports
// whether it found any.
func (s *sample) readStalls(root string, groups []string) bool {
	read := func(prefix, suffix string) bool {
		for i, stall := range stalls {
			// Example line: some avg10=2.58 avg60=1.71 avg300=1.46 total=7100940831
			_, total, _ := strings.Cut(firstLine(prefix+stall.resource+suffix), "total=")
			micros, err := strconv.ParseInt(total, 10, 64)
			if err != nil {
				return false
			}
			s.stalled[i] = time.Duration(micros) * time.Microsecond
		}
		return true
	}
	for _, dir := range groups {
		if read(dir+"/", ".pressure") {
			return true
		}
	}
	return read(root+"proc/pressure/", "")
}

func (s *sample) readTicks(root string) {
	m := readMachine(root)
	s.busyTicks, s.allTicks = m.Busy+m.Waiting, m.All
}

// heapShare returns the live heap as a share of the Go memory limit.
func heapShare() float64 {
	m := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(m)
	return float64(m[0].Value.Uint64()) / float64(m[1].Value.Uint64())
}
