package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// settleLimit is how long a cluster may take to finish its background work.
	settleLimit = 5 * time.Minute
	// lookEvery is the interval between checks of whether a cluster is idle. calmLooks is the
	// number of consecutive checks that must find it idle.
	lookEvery = time.Second
	calmLooks = 3
)

// usage holds the total CPU time and the disk space of a cluster's members at one moment.
type usage struct {
	cpu  time.Duration
	disk int64
}

// calm reports whether the members were idle between two usage samples: their disk usage changed by
// at most 0.1%, and they used at most a tenth of a core each on average.
func calm(before, after usage, members int, between time.Duration) bool {
	grown := max(after.disk-before.disk, before.disk-after.disk)
	return grown <= before.disk/1000 && after.cpu-before.cpu <= between*time.Duration(members)/10
}

// settle waits until a cluster has finished the background work, such as compactions, that follows
// loading or starting it. It gives up after settleLimit.
func (s *system) settle(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, settleLimit)
	defer cancel()
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	before, err := s.usage()
	if err != nil {
		return err
	}
	at := time.Now()
	for looks := 0; looks < calmLooks; {
		select {
		case <-tick.C:
		case <-limited.Done():
			return errors.Join(ctx.Err(), fmt.Errorf("the members were not at rest within %v", settleLimit))
		}
		now, err := s.usage()
		if err != nil {
			return err
		}
		looks++
		if !calm(before, now, len(s.cluster.Members), time.Since(at)) {
			looks = 0
		}
		before, at = now, time.Now()
	}
	return nil
}

// cpuTime returns the CPU time of all members.
func (s *system) cpuTime() (sum time.Duration, err error) {
	for _, pid := range s.cluster.Pids() {
		cpu, err := cpuClock(pid)
		if err != nil {
			return 0, err
		}
		sum += cpu
	}
	return sum, nil
}

func (s *system) usage() (u usage, err error) {
	if u.cpu, err = s.cpuTime(); err != nil {
		return u, err
	}
	u.disk, err = s.disk()
	return u, err
}

// disk returns the total disk space that all members use, in bytes.
func (s *system) disk() (sum int64, err error) {
	for _, m := range s.cluster.Members {
		n, err := allocated(m.DataDir)
		if err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// allocated returns the disk space that a directory uses, as du counts it: holes in sparse files do
// not count, and hard-linked files count once. Files may be created or deleted during the call.
func allocated(dir string) (sum int64, err error) {
	seen := map[uint64]bool{}
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		var st syscall.Stat_t
		if err == nil {
			err = syscall.Lstat(path, &st)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist) && path != dir:
			return nil
		case err != nil:
			return fmt.Errorf("measuring what is on disk: %w", err)
		case !seen[st.Ino]:
			seen[st.Ino] = true
			sum += st.Blocks * 512
		}
		return nil
	})
	return sum, err
}

// cpuClock returns the user and system time that a process has used, with nanosecond resolution.
// The 10 ms resolution of /proc is too coarse, because an idle member uses only about 10 ms per
// second.
func cpuClock(pid int) (time.Duration, error) {
	const scheduled = 2 // the clock that counts what the scheduler gave; the kernel's CPUCLOCK_SCHED
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid)<<3|scheduled, &t); err != nil {
		return 0, fmt.Errorf("reading the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}
