package plan

import (
	"cmp"
	"maps"
	"slices"
)

// entry is an entry of a simulated etcd log. Every entry is a write with a unique ID, and has the
// configuration that applies once the entry is committed.
type entry struct {
	id, term uint64
	config   []uint64
}

func sameEntry(a, b entry) bool { return a.id == b.id }

// etcdState is what etcd keeps on a machine's disk.
type etcdState struct {
	term   uint64
	log    []entry
	commit int // the number of entries that are known to be committed
	// restored holds the rows of the snapshot that the cluster was restored from.
	restored []uint64
	// rotten is the revision of a corrupt row, or 0.
	rotten int
	// unread is the number of entries at the start of the log that a conversion does not read.
	unread int
}

func (e *etcdState) last() entry { return e.log[len(e.log)-1] }

func (e *etcdState) applied() []uint64 { return e.log[e.commit-1].config }

func (e *etcdState) atLeast(o *etcdState) bool {
	return len(o.log) == 0 || cmp.Or(cmp.Compare(e.last().term, o.last().term), cmp.Compare(len(e.log), len(o.log))) >= 0
}

// voters returns the members of the applied and of every later configuration.
func (e *etcdState) voters() []uint64 {
	all := map[uint64]bool{}
	for _, later := range e.log[e.commit-1:] {
		for _, id := range later.config {
			all[id] = true
		}
	}
	return slices.Sorted(maps.Keys(all))
}

// campaign lets a machine that runs etcd try to become the leader.
func (w *world) campaign(m *machine) {
	if len(m.log) == 0 || !slices.Contains(m.applied(), m.id) {
		return
	}
	m.term, m.leads = m.term+1, false
	votes := 1
	for _, id := range m.applied() {
		if o := w.machine(id); o != m && o.runs == runsEtcd && w.connected(m, o) && o.term < m.term {
			o.term, o.leads = m.term, false
			if m.atLeast(&o.etcdState) {
				votes++
			}
		}
	}
	if m.leads = votes > len(m.applied())/2; m.leads {
		w.propose(m, m.last().config)
	}
}

func (w *world) propose(leader *machine, config []uint64) {
	leader.log = append(slices.Clip(leader.log), entry{id: w.nextID(), term: leader.term, config: config})
}

// reconfigure adds or removes one member, unless an earlier entry is still uncommitted.
func (w *world) reconfigure(leader *machine) {
	config, id := slices.Clone(leader.applied()), w.pick().id
	switch i := slices.Index(config, id); {
	case leader.commit < len(leader.log):
		return
	case i >= 0 && len(config) > 1:
		config = slices.Delete(config, i, i+1)
	case i < 0 && !w.used[id]:
		config, w.used[id] = append(config, id), true
		slices.Sort(config)
	default:
		return
	}
	w.reconfigured = true
	w.propose(leader, config)
}

// replicate sends the leader's log to each follower with the given probability, and acknowledges
// the log if a quorum has it. The followers learn of that only with the next call.
func (w *world) replicate(leader *machine, probability float64) {
	copies := 0
	for _, id := range leader.applied() {
		o := w.machine(id)
		if o == leader {
			copies++
		} else if o.runs == runsEtcd && w.connected(leader, o) && o.term <= leader.term && w.rand.Float64() < probability {
			o.term, o.log, o.commit, o.leads = leader.term, leader.log, max(o.commit, leader.commit), false
			copies++
		}
	}
	if copies > len(leader.applied())/2 {
		leader.commit, w.acknowledged, w.ackTerm = len(leader.log), leader.log, leader.term
		leader.leads = slices.Contains(leader.applied(), leader.id)
	}
}
