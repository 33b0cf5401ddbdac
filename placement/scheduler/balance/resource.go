package balance

import (
	"cmp"
	"fmt"
	"time"
)

// resource is something that a member can run short of.
type resource int

const (
	// processCPU is the CPU time that the member may use, such as its container's limit.
	processCPU resource = iota
	// grantedCPU is the CPU time that the member gets when it asks for it. Next to busy neighbors,
	// that can be far less than it may use. Only the waiting time shows this.
	grantedCPU
	// machineCPU is the CPU time of the whole machine. Members on one machine report the same
	// utilization, so no load moves between them because of it.
	machineCPU
	disk
	resourceCount
)

const (
	// maxWait defines overload: work waits for a CPU, the disk or its shard for this part of the
	// time. Writes also wait for other replicas, so not even a saturated stage delays them always.
	maxWait = 0.5
	// overloadedFor is how long a member must be overloaded before load is moved off it.
	overloadedFor = 30 * time.Second
	// A member is calm once it has stayed below calmBelow times its overload thresholds for
	// calmFor.
	calmBelow = 0.5
	calmFor   = 10 * time.Minute
	// A member has a faster CPU than another if it waits fasterBy times less for each second of CPU
	// time. Equal members of one saturated machine differ by less.
	fasterBy = 4
)

func (r resource) String() string { return [...]string{"CPU", "CPU", "machine CPU", "disk"}[r] }

// measure names what utilization returns, for operators.
func (r resource) measure() string {
	if r == grantedCPU {
		return "the time spent waiting for a CPU"
	}
	return r.String() + " utilization"
}

// describe continues a sentence that begins with a member of the given utilization.
func (r resource) describe(utilization float64) string {
	if r == grantedCPU {
		return fmt.Sprintf("waits for a CPU %.0f%% of the time", 100*utilization)
	}
	return fmt.Sprintf("is at %.0f%% of its %v capacity", 100*utilization, r)
}

// cpuWait returns the part of the time in which a member's work waits for a CPU. If several threads
// are runnable, it is the part of them that waits.
func cpuWait(m Member) float64 { return waitShare(m.CPU*cmp.Or(m.CPUs, 1), m.CPUWait) }

func waitShare(running, waiting float64) float64 { return waiting / max(running+waiting, 1) }

// utilization returns how close a member is to exhausting the resource, from 0 to 1.
func (r resource) utilization(m Member) float64 {
	return min([...]float64{m.CPU, cpuWait(m), m.MachineCPU, m.Disk}[r], 1)
}

// capacity returns how many CPUs or disks a member has.
func (r resource) capacity(m Member) float64 {
	if r == grantedCPU && m.CPU > 0 && cpuWait(m) > m.CPU {
		return r.use(m) / cpuWait(m)
	}
	return cmp.Or([...]float64{m.CPUs, m.CPUs, m.MachineCPUs, 1}[r], 1)
}

// use returns how many CPUs or disks a member's own process uses.
func (r resource) use(m Member) float64 {
	if r != disk {
		r = processCPU
	}
	return r.utilization(m) * r.capacity(m)
}

// threshold returns the utilization from which a member is overloaded. Settings.SpreadCPU lets the
// balancer act before work has to wait, and covers the members that report no waiting times.
func (r resource) threshold(s Settings) float64 {
	if r == grantedCPU || r == disk {
		return maxWait
	}
	return s.SpreadCPU
}

// measured reports whether a member is running and its utilization is known.
func measured(m Member) bool { return m.Alive && m.CPU >= 0 }

// shortage returns the first resource that a member is short of. The disk comes last, because a
// process that waits for a CPU also sees slow writes.
func shortage(m Member, s Settings) (r resource, short bool) {
	for r := range resourceCount {
		if measured(m) && r.utilization(m) >= r.threshold(s) {
			return r, true
		}
	}
	return 0, false
}

// shardWaits reports whether a shard is overloaded. Without writes, it is stuck rather than busy.
func shardWaits(s Shard) bool { return s.Wait >= maxWait && s.Writes > coldWrites }

// below reports whether a member's own use of CPU and disk is below a fraction of the thresholds,
// and its machine is not overloaded by it.
func below(m Member, s Settings, fraction float64) bool {
	crowded := m.MachineCPU >= s.SpreadCPU && machineCPU.use(m) >= minRelief*machineCPU.capacity(m)
	return m.CPU < fraction*s.SpreadCPU && max(cpuWait(m), m.Disk) < fraction*maxWait && !crowded
}

// streak records since when something has been overloaded. A single lower measurement does not end
// an overload.
type streak struct {
	since *time.Duration
	last  bool
}

func (s *streak) note(now time.Duration, overloaded bool) {
	trackSince(&s.since, now, overloaded || s.last)
	s.last = overloaded
}

func (s streak) holds() bool { return s.since != nil }

func (s streak) lasted(now time.Duration) bool { return hasLasted(s.since, now, overloadedFor) }

// memberHistory records since when a member has been overloaded or lightly loaded.
type memberHistory struct {
	// overloaded covers all resources, and starved only the waiting for a CPU.
	overloaded, starved streak
	light               *time.Duration
	// shards holds the overloaded shards that the member owns.
	shards map[uint64]streak
	// used and waited are moving averages of the threads that run, and that wait for a CPU.
	used, waited float64
	// exemptUntil is set when the member gives up work because it waits for a CPU. Until then, it
	// gets no shards merely to even out the owners' loads.
	exemptUntil time.Duration
}

func (b *Balancer) noteMembers(o Observation) {
	busy := map[uint64][]Shard{} // by owner
	for _, s := range o.Shards {
		if s.Wait >= calmBelow*maxWait || b.members[s.Owner].shards[s.ID].holds() {
			busy[s.Owner] = append(busy[s.Owner], s)
		}
	}
	members := make(map[uint64]memberHistory, len(o.Members))
	for _, m := range o.Members {
		h := b.members[m.ID]
		// A running member may miss a report, particularly if it is overloaded.
		if measured(m) || !m.Alive && !m.Connected {
			_, short := shortage(m, o.Settings)
			h.overloaded.note(o.Now, short)
			h.starved.note(o.Now, measured(m) && cpuWait(m) >= maxWait)
			h.noteShards(o.Now, busy[m.ID])
			trackSince(&h.light, o.Now, measured(m) && below(m, o.Settings, calmBelow) && len(busy[m.ID]) == 0)
		}
		if measured(m) {
			weight := 2.0 / runsPerMinute
			if h.used == 0 { // this is the first measurement
				weight = 1
			}
			h.used += weight * (processCPU.use(m) - h.used)
			h.waited += weight * (m.CPUWait - h.waited)
		}
		members[m.ID] = h
	}
	b.members = members
}

func (h *memberHistory) noteShards(now time.Duration, owned []Shard) {
	shards := map[uint64]streak{}
	for _, s := range owned {
		waits := h.shards[s.ID]
		waits.note(now, shardWaits(s))
		if waits.holds() {
			shards[s.ID] = waits
		}
	}
	h.shards = shards
}

// hasFasterCPU reports whether work would get a CPU much sooner on one member than on another. A
// member that waits less only because it has less to do is no faster. On a shared machine, the
// waiting would move with the work. Nor is a member that waits itself: a busier process runs for
// longer after each wait, and only seems faster.
func (b *Balancer) hasFasterCPU(m, than Member, s Settings) bool {
	x, y := b.members[m.ID], b.members[than.ID]
	idlerMachine := than.MachineCPU >= s.SpreadCPU && worthSpreading*m.MachineCPU <= than.MachineCPU
	return idlerMachine || fasterBy*x.waited*y.used <= y.waited*x.used && waitShare(x.used, x.waited) < maxWait
}

func (b *Balancer) calm(member uint64, now time.Duration) bool {
	return hasLasted(b.members[member].light, now, calmFor)
}
