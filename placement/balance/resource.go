package balance

import (
	"cmp"
	"time"
)

// resource is something that a member can run short of.
type resource int

const (
	// processCPU is the CPU time that the member may use, such as its container's limit.
	processCPU resource = iota
	// machineCPU is the CPU time of the whole machine. Members on one machine report the same
	// utilization, so no load moves between them because of it.
	machineCPU
	disk
	resourceCount
)

const (
	// busyDisk is the value of Member.Disk from which the disk counts as overloaded. Writers
	// also wait for other replicas, so even a saturated disk does not delay them all the time.
	busyDisk = 0.5
	// overloadedFor is how long a member must be overloaded before load is moved off it.
	overloadedFor = 30 * time.Second
	// A member is calm once it has stayed below calmBelow times its overload thresholds for
	// calmFor.
	calmBelow = 0.5
	calmFor   = 10 * time.Minute
)

func (r resource) String() string { return [...]string{"CPU", "machine CPU", "disk"}[r] }

// utilization returns how much of the resource is in use on a member, from 0 to 1.
func (r resource) utilization(m Member) float64 {
	return min([...]float64{m.CPU, m.MachineCPU, m.Disk}[r], 1)
}

// capacity returns how many CPUs or disks a member has.
func (r resource) capacity(m Member) float64 {
	return cmp.Or([...]float64{m.CPUs, m.MachineCPUs, 1}[r], 1)
}

// use returns how many CPUs or disks a member's own process uses.
func (r resource) use(m Member) float64 {
	if r == machineCPU {
		r = processCPU
	}
	return r.utilization(m) * r.capacity(m)
}

func (r resource) threshold(s Settings) float64 {
	if r == disk {
		return busyDisk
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

// below reports whether a member's own use of CPU and disk is below a fraction of the thresholds,
// and its machine is not overloaded by it.
func below(m Member, s Settings, fraction float64) bool {
	crowded := m.MachineCPU >= s.SpreadCPU && machineCPU.use(m) >= minRelief*machineCPU.capacity(m)
	return m.CPU < fraction*s.SpreadCPU && m.Disk < fraction*busyDisk && !crowded
}

// memberHistory records since when a member has been overloaded or lightly loaded.
type memberHistory struct {
	overloaded, light *time.Duration
	// wasShort is the previous measurement. A single lower one does not end an overload.
	wasShort bool
}

func (b *Balancer) noteMembers(o Observation) {
	members := make(map[uint64]memberHistory, len(o.Members))
	for _, m := range o.Members {
		h := b.members[m.ID]
		// A running member may miss a report, particularly if it is overloaded.
		if measured(m) || !m.Alive && !m.Connected {
			_, short := shortage(m, o.Settings)
			trackSince(&h.overloaded, o.Now, short || h.wasShort)
			h.wasShort = short
			trackSince(&h.light, o.Now, measured(m) && below(m, o.Settings, calmBelow))
		}
		members[m.ID] = h
	}
	b.members = members
}

func (b *Balancer) calm(member uint64, now time.Duration) bool {
	return hasLasted(b.members[member].light, now, calmFor)
}
