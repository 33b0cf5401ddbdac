package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/kvd-io/kvd/tests/cluster"
)

// memory is the resident memory of a process in bytes. The anonymous part leaves out mapped files,
// such as etcd's database, whose pages the kernel can drop.
type memory struct{ resident, anonymous int64 }

func (m memory) atLeast(o memory) memory {
	return memory{max(m.resident, o.resident), max(m.anonymous, o.anonymous)}
}

// procFields returns the named numbers from a file in /proc/PID. They are 0 once the process has
// exited.
func procFields(pid int, file string, names ...string) []int64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/%s", pid, file))
	values := make([]int64, len(names))
	for line := range strings.Lines(string(text)) {
		for i, name := range names {
			if rest, ok := strings.CutPrefix(line, name+":"); ok {
				values[i], _ = strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 64)
			}
		}
	}
	return values
}

// readMemory returns the current memory of the largest running member.
func readMemory(members []*cluster.Member) (largest memory) {
	for _, m := range members {
		if m.Running() {
			kib := procFields(m.Pid(), "status", "VmRSS", "RssAnon")
			largest = largest.atLeast(memory{kib[0] << 10, kib[1] << 10})
		}
	}
	return largest
}

// watchPeakMemory samples the members' memory until the returned function is called, which returns
// the peak.
func watchPeakMemory(members []*cluster.Member) (stop func() memory) {
	done, result := make(chan struct{}), make(chan memory)
	go func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		for peak := (memory{}); ; {
			peak = peak.atLeast(readMemory(members))
			select {
			case <-tick.C:
			case <-done:
				result <- peak
				return
			}
		}
	}()
	return func() memory {
		close(done)
		return <-result
	}
}

// diskWrites returns the bytes that the running members have written to disk.
func diskWrites(s *system) (sum int64) {
	for _, pid := range s.cluster.Pids() {
		bytes := procFields(pid, "io", "write_bytes", "cancelled_write_bytes")
		sum += bytes[0] - bytes[1]
	}
	return sum
}
