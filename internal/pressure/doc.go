// Package pressure measures whether this process is short of CPU, disk or memory, and reads its
// container's limits (cgroup v1 and v2). Tenant throttling, background work ([Pace]), group commits
// and the scheduler all use it. It also has the other functions that concern the process as a
// whole: [Yield] and [ExitProcess].
//
// A resource is short if one of these held between the last two samples:
//
//   - The process used 80% of the CPUs that it may use ([CPUs]).
//   - Its live heap reached 90% of the Go memory limit, which kvd derives from [MemoryLimit].
//   - Linux's pressure stall information (PSI) shows that some task waited for a CPU or for the
//     disk half of the time, or for memory a tenth of the time. The figures are those of the
//     process's cgroup with cgroup v2, and otherwise those of the machine.
//   - On Linux without PSI: the machine's CPUs were busy or waiting for the disk 80% of the time.
//
// Other systems, such as macOS, have only the first two signals. Waiting for the network is never
// pressure.
//
// The scheduler compares members, so it needs waiting times and degrees of utilization. It computes
// them from cumulative counters: [CPUWait], [DiskDelay], each shard's [Stall], the process's CPU
// time and [ReadMachine]. [Shares] tells it which tenant causes the load.
//
// [CPUTime] and [ResidentMemory] read from the operating system on each call. They never fail, and
// unknown values are zero.
//
// Package procfs parses /proc. It does not read a cgroup's files, so this package does, for the
// process's cgroup and all its ancestors, including memory.high and fractional CPU quotas.
//
// The measurements need no goroutine or timer: a caller takes a sample if the last one is too old.
// A system that reports no CPU time has neither pressure nor a CPU quota, and nothing else is read
// there. That keeps the simulator independent of the real machine.
package pressure
