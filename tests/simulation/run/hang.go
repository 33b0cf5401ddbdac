package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"time"
)

// These limits detect a simulation that hangs, which means that its virtual time has stopped. The
// time limits are based on the process's CPU time, so a simulation that is only slow because the
// machine is busy does not count as hanging.
const (
	// maxSeedCPU is the CPU time after which a simulation is assumed to be in an endless loop. One
	// seed normally takes about one second.
	maxSeedCPU = 3 * time.Minute
	// stallTimeout is how long a simulation may use no CPU time at all before it is assumed to be
	// blocked.
	stallTimeout = 10 * time.Minute
	// maxSeedBytes limits the memory of one simulation. The limit catches an endless loop that
	// allocates memory. Such a loop stops virtual time, and the simulator collects garbage only
	// while virtual time advances.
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
