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
	// settleLimit is how long a store may take to come to rest.
	settleLimit = 5 * time.Minute
	// lookEvery is the time between two looks at a store that is to come to rest, calmLooks how
	// many in a row must have found it at rest.
	lookEvery = time.Second
	calmLooks = 3
)

// usage is what a cluster has used up to one moment: the CPU time of its members, and what they
// have on disk.
type usage struct {
	cpu  time.Duration
	disk int64
}

// calm tells whether members did nothing but wait between two looks: what they store kept its size,
// and none used more than a tenth of a core on average.
func calm(before, after usage, members int, between time.Duration) bool {
	grown := max(after.disk-before.disk, before.disk-after.disk)
	return grown <= before.disk/1000 && after.cpu-before.cpu <= between*time.Duration(members)/10
}

// settle waits until a cluster that was loaded or started has nothing more to do by itself, as to
// compact what it stores. It gives up after settleLimit.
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

func (s *system) usage() (u usage, err error) {
	for _, pid := range s.cluster.Pids() {
		cpu, err := cpuClock(pid)
		if err != nil {
			return u, err
		}
		u.cpu += cpu
	}
	u.disk, err = s.disk()
	return u, err
}

// disk is what all members have on disk.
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

// allocated is the room that a directory takes on disk, as du counts it: the blocks of its files,
// without holes, and those of a file with several names once. Files may come and go meanwhile.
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

// cpuClock is the user and system time that a process has used, to the nanosecond; /proc tells it
// to 10 ms, which an idle member takes a second to use.
func cpuClock(pid int) (time.Duration, error) {
	const scheduled = 2 // the clock that counts what the scheduler gave; the kernel's CPUCLOCK_SCHED
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid)<<3|scheduled, &t); err != nil {
		return 0, fmt.Errorf("reading the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}
