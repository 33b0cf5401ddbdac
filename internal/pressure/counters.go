package pressure

import (
	"cmp"
	"math"
	"sync"
	"time"

	"github.com/prometheus/procfs"
)

// ticksPerSecond is the unit of Linux's CPU times, in which members report them.
const ticksPerSecond = 100

// Machine holds the cumulative CPU times of the whole machine, in clock ticks. It is zero where
// they are unknown.
type Machine struct {
	CPUs int
	// Busy includes the time that a hypervisor gave to others. Waiting is idle time with pending
	// disk requests.
	Busy, Waiting, All int64
}

// ReadMachine returns the machine's CPU times. They are at most 100 ms old.
func ReadMachine() Machine {
	if system.cpuTime() == 0 {
		return Machine{}
	}
	system.mu.Lock()
	defer system.mu.Unlock()
	if time.Since(system.mu.machineAt) >= sampleInterval {
		system.mu.machine, system.mu.machineAt = readMachine(system.root), time.Now()
	}
	return system.mu.machine
}

func readMachine(root string) Machine {
	stat, _ := readProc(root, procfs.FS.Stat) // zero if it is unknown
	cpu := stat.CPUTotal
	ticks := func(seconds float64) int64 { return int64(math.Round(seconds * ticksPerSecond)) }
	busy, waiting := ticks(cpu.User+cpu.Nice+cpu.System+cpu.IRQ+cpu.SoftIRQ+cpu.Steal), ticks(cpu.Iowait)
	return Machine{CPUs: len(stat.CPU), Busy: busy, Waiting: waiting, All: busy + waiting + ticks(cpu.Idle)}
}

const (
	// latencyWindow is the number of writes whose mean duration estimates a disk's latency.
	latencyWindow = 8
	// usualJitter is the multiple of the latency up to which a write does not count as delayed.
	usualJitter = 2
	// latencyPeriod is how often the estimate may rise, because a disk can become slower for good.
	latencyPeriod = time.Hour
	// minLatency is the lower limit of the estimate.
	minLatency = time.Millisecond

	// A disk becomes congested when it delays a write by congestedFrom. A client's write can need
	// several such writes in a row. Congestion ends when no write has been delayed by
	// stillCongested for congestedFor. That bound is lower, because the background work has slowed
	// down by then.
	congestedFrom  = 250 * time.Millisecond
	stillCongested = 50 * time.Millisecond
	congestedFor   = 10 * time.Second
)

// DiskDelay adds up the time in which a synced write takes longer than on the unloaded disk. With
// group commits, a disk is syncing all the time long before it is saturated, so its busy time says
// little. The zero value is ready to use.
type DiskDelay struct {
	mu sync.Mutex
	// latency is the lowest mean of a window in this period and the last, and lowest that of this
	// period. Each is 0 without a window.
	latency, lowest time.Duration
	periodStart     time.Time
	windowSum       time.Duration
	windowWrites    int
	total           time.Duration
	countedUntil    time.Time
	congestedUntil  time.Time
}

// Observe records a synced write. Time in which writes overlap counts once.
func (d *DiskDelay) Observe(began time.Time, took time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if delay := took - usualJitter*d.latency; d.latency > 0 && delay > 0 {
		if ended := began.Add(took); ended.After(d.countedUntil) {
			d.total += min(delay, ended.Sub(d.countedUntil))
			d.countedUntil = ended
			if delay >= congestedFrom || delay >= stillCongested && began.Before(d.congestedUntil) {
				d.congestedUntil = ended.Add(congestedFor)
			}
		}
	}
	d.windowSum += took
	if d.windowWrites++; d.windowWrites == latencyWindow {
		if began.Sub(d.periodStart) >= latencyPeriod {
			d.latency, d.lowest, d.periodStart = d.lowest, 0, began
		}
		mean := max(d.windowSum/latencyWindow, minLatency)
		d.latency, d.lowest = min(cmp.Or(d.latency, mean), mean), min(cmp.Or(d.lowest, mean), mean)
		d.windowSum, d.windowWrites = 0, 0
	}
}

// Total returns the delay so far.
func (d *DiskDelay) Total() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.total
}

// Congested reports whether background work must leave the disk to the clients' writes.
func (d *DiskDelay) Congested(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return now.Before(d.congestedUntil)
}
