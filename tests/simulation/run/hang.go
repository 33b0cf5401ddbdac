package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"time"
)

// A seed hangs if its virtual time has stopped. Both limits depend on the seed's CPU time, so a
// seed that is only slow, because the machine is busy, does not count as hanging.
const (
	// maxSeedCPU ends an endless loop. A seed normally takes about one second.
	maxSeedCPU = 3 * time.Minute
	// stallTimeout ends a seed that is blocked, and so uses no CPU time at all.
	stallTimeout = 10 * time.Minute
	// maxSeedBytes ends a loop that allocates: garbage is collected only as virtual time passes.
	maxSeedBytes = 4 << 30

	hangCheckInterval = time.Second
	// clockTick is the unit of the times in /proc/PID/stat.
	clockTick = 10 * time.Millisecond
)

// watchForHang calls stop if the process hangs. It returns when ctx ends.
func watchForHang(ctx context.Context, pid int, stop context.CancelCauseFunc) {
	var used, stalled time.Duration
	for tick := time.Tick(hangCheckInterval); ; {
		select {
		case <-ctx.Done():
			return
		case <-tick:
		}
		if now := cpuTime(pid); now != used {
			used, stalled = now, 0
		} else {
			stalled += hangCheckInterval
		}
		if used > maxSeedCPU {
			stop(fmt.Errorf("the seed did not end within %v of CPU time", maxSeedCPU))
		} else if stalled >= stallTimeout {
			stop(fmt.Errorf("the seed has used no CPU time for %v", stallTimeout))
		} else if residentBytes(pid) > maxSeedBytes {
			stop(fmt.Errorf("the seed uses more than %d GiB of memory", maxSeedBytes>>30))
		}
	}
}

// residentBytes returns the memory that a process uses, or 0 if it is unknown.
func residentBytes(pid int) int64 {
	var virtual, resident int64
	statm, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	_, _ = fmt.Sscan(string(statm), &virtual, &resident)
	return resident * int64(os.Getpagesize())
}

// cpuTime returns the user and system time of a process, or 0 if it is unknown.
func cpuTime(pid int) (used time.Duration) {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// The program's name is in parentheses and may contain blanks.
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) < 13 {
		return 0
	}
	for _, field := range fields[11:13] {
		ticks, _ := strconv.ParseInt(string(field), 10, 64)
		used += time.Duration(ticks) * clockTick
	}
	return used
}
