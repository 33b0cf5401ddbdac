package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// quotaPeriod is the period of a CPU quota. A member that has used its quota pauses for the rest of
// the period, so the kernel's default of 100 ms would dominate all latencies.
const quotaPeriod = 20 * time.Millisecond

// minCores is the smallest quota that the kernel accepts: 1 ms per period.
const minCores = float64(time.Millisecond) / float64(quotaPeriod)

// limitCPU moves each process into its own cgroup, which may use the given number of cores.
func (l *runGroup) limitCPU(pids []int, cores float64) error {
	for _, pid := range pids {
		group := filepath.Join(l.dir, fmt.Sprint(pid))
		err := os.Mkdir(group, 0o755)
		if err == nil {
			err = l.tree.setCPUQuota(group, cores)
		}
		if err == nil {
			err = setGroup(group, "cgroup.procs", fmt.Sprint(pid))
		}
		if err != nil {
			return fmt.Errorf("setting a member's CPU quota: %w", err)
		}
	}
	return nil
}

func (t groupTree) setCPUQuota(group string, cores float64) error {
	period := quotaPeriod.Microseconds()
	quota := int64(cores * float64(period))
	if t.unified {
		return setGroup(group, "cpu.max", fmt.Sprint(quota, period))
	}
	return errors.Join(setGroup(group, "cpu.cfs_period_us", fmt.Sprint(period)), setGroup(group, "cpu.cfs_quota_us", fmt.Sprint(quota)))
}
