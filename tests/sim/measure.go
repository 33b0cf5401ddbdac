package sim

import (
	"maps"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Spread is the minimum, mean and maximum of a quantity over the running members.
type Spread struct{ Min, Mean, Max float64 }

// spreadOf returns the minimum, mean and maximum of a slice that has one value per member. The
// given function is a filter on member IDs, which selects the members to include.
func (w *World) spreadOf(amounts []float64, counts func(uint64) bool) Spread {
	s := Spread{Min: math.Inf(1)}
	n := 0.0
	for i, a := range amounts {
		if !counts(uint64(i) + 1) {
			continue
		}
		s.Min, s.Max = min(s.Min, a), max(s.Max, a)
		s.Mean += a
		n++
	}
	if n == 0 {
		return Spread{}
	}
	s.Mean /= n
	return s
}

// Off returns the largest deviation from the mean, as a fraction of the mean.
func (s Spread) Off() float64 {
	if s.Mean == 0 {
		return 0
	}
	return max(s.Max-s.Mean, s.Mean-s.Min) / s.Mean
}

// Sample is one measurement of the cluster.
type Sample struct {
	At              time.Duration
	Members, Shards int
	// Each of these fields holds the minimum, mean and maximum of one quantity over the members:
	//   - Replicas and Bytes: the number and size of a member's replicas
	//   - Owners and Writes: the number of shards that a member owns, and their write rate
	//   - Work: Writes plus a fixed cost for each owned shard
	Replicas, Owners, Bytes, Writes, Work Spread
	// Under counts the shards with too few replicas on running members. Headless counts the shards
	// without an owner.
	Under, Headless int
	// UnderWay counts the replica changes in progress.
	UnderWay int
	// Hottest is the highest write rate of any shard, and Largest is the size of the largest shard.
	Hottest, Largest float64
	// SequencerCPU is the CPU utilization of the sequencer's member, and MaxCPU is the highest of
	// any member. Both range from 0 to 1.
	SequencerCPU, MaxCPU float64
	// Served is the part of the wanted writes that the cluster handles.
	Served float64
	// Strayed counts the shards that have a replica on the sequencer's member, but are owned by
	// another member.
	Strayed int
	Counts  Counts
}

// idleShard is the fixed cost of owning a shard, expressed in writes per second. Package balance
// uses the same value.
const idleShard = 10

// sample measures the cluster.
func (w *World) sample() {
	v := w.currentView()
	n := len(w.members)
	replicas, owners, writes, work, bytes := make([]float64, n), make([]float64, n), make([]float64, n), make([]float64, n), make([]float64, n)
	s := Sample{At: w.now, Shards: v.Map.Len(), UnderWay: len(w.changes), Counts: w.counts, Served: w.served}
	target := 3
	if v.Settings.Replicas != nil {
		target = int(*v.Settings.Replicas)
	}
	running := func(m uint64) bool { return w.alive(m) && v.Member(m) != nil && v.Member(m).Name != "" }
	for _, m := range w.members {
		if running(m.id) {
			s.Members++
			s.MaxCPU = max(s.MaxCPU, min(w.cpu[m.id-1], 1))
		}
	}
	target = min(target, s.Members)
	for _, d := range v.Map.Live() {
		p := w.shard(d.Shard)
		sound := 0
		for _, r := range d.Replicas {
			replicas[r.Member-1]++
			bytes[r.Member-1] += p.bytes
			if !r.NonVoting && w.alive(r.Member) {
				sound++
			}
		}
		if sound < target {
			s.Under++
		}
		if p.owner == 0 {
			s.Headless++
			continue
		}
		owners[p.owner-1]++
		writes[p.owner-1] += p.writes
		work[p.owner-1] += p.writes + idleShard
		s.Hottest, s.Largest = max(s.Hottest, p.writes), max(s.Largest, p.bytes)
		if p.owner != w.sequencer && d.ReplicaOn(w.sequencer) != nil {
			s.Strayed++
		}
	}
	s.Replicas, s.Owners, s.Bytes = w.spreadOf(replicas, running), w.spreadOf(owners, running), w.spreadOf(bytes, running)
	s.Writes, s.Work = w.spreadOf(writes, running), w.spreadOf(work, running)
	if w.alive(w.sequencer) {
		s.SequencerCPU = min(w.cpu[w.sequencer-1], 1)
	}
	w.samples = append(w.samples, s)
}

// Cost is the overhead that cluster management puts on one member: placement log entries, cluster
// state and load reports.
type Cost struct {
	// Entries and EntryBytes are the number and total size of the placement group's log entries.
	// Every member receives all of them.
	Entries, EntryBytes int
	// StateBytes is the size of the cluster state, which every member stores.
	StateBytes int
	// ReplicasMost is the highest number of replicas on any member.
	ReplicasMost int
	// ReportBytes is the size of the largest load report. Each member sends one every 5 seconds.
	ReportBytes int
}

// Cost returns the cluster management overhead of the simulation so far.
func (w *World) Cost() Cost {
	c := Cost{Entries: w.entries, EntryBytes: w.entryBytes, StateBytes: proto.Size(w.state.Proto())}
	reports := make([]*kvdpb.LoadReport, len(w.members))
	replicas := make([]int, len(w.members))
	for i := range reports {
		reports[i] = &kvdpb.LoadReport{CpuMicros: 1 << 32, Cpus: 8, Incarnation: 1 << 60}
	}
	for _, d := range w.currentView().Map.Live() {
		s := w.shard(d.Shard)
		for _, r := range d.Replicas {
			replicas[r.Member-1]++
		}
		if s.owner != 0 {
			r := reports[s.owner-1]
			r.Shards = append(r.Shards, &kvdpb.ShardLoad{Shard: s.id, Bytes: int64(s.bytes), Writes: int64(s.writes * w.now.Seconds())})
		}
	}
	for i, r := range reports {
		c.ReportBytes = max(c.ReportBytes, proto.Size(r))
		c.ReplicasMost = max(c.ReplicasMost, replicas[i])
	}
	return c
}

// Most holds the highest number of replica additions, splits and ownership transfers of any single
// shard.
type Most struct{ Added, Split, Handed int }

// Most returns the highest numbers of replica additions, splits and ownership transfers that any
// one shard has had.
func (w *World) Most() Most {
	var m Most
	for _, s := range w.shards {
		m = Most{max(m.Added, s.added), max(m.Split, s.split), max(m.Handed, s.handed)}
	}
	return m
}

// Rejections returns the number of commands that the placement group rejected, by reason.
func (w *World) Rejections() map[string]int {
	out := map[string]int{}
	for _, r := range slices.Sorted(maps.Keys(w.rejected)) {
		out[r.String()] = w.rejected[r]
	}
	return out
}

// Samples returns the measurements taken so far.
func (w *World) Samples() []Sample { return w.samples }
