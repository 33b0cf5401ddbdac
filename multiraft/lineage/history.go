package lineage

import (
	"math"
	"slices"
)

// run is a period during which one process had a member's log open.
type run struct {
	id uint32
	// start is the position of this run's first write to the log store. The run ends where the next
	// run starts.
	start uint64
	// joined is set once the process has caught up with a quorum.
	joined bool
}

// history describes one member's Raft log: which processes (runs) have written it, and up to which
// position it is durable.
type history struct {
	member uint64
	// runs lists the most recent processes that wrote the log, oldest first and without gaps. There
	// is at least one.
	runs []run
	// synced is the last write position in the log that is known to be durable. It belongs to the
	// last run.
	synced uint64
}

func (h *history) last() *run { return &h.runs[len(h.runs)-1] }

// branch describes where one history of a log diverges from another, because a restored log has
// reused write positions.
type branch struct {
	// start is the first log position that was written twice, or noBranch if the histories do not
	// diverge.
	start uint64
	// joined is set if a process that started after the histories diverged has caught up with a
	// quorum.
	joined bool
}

const noBranch = math.MaxUint64

// branchFrom returns the point at which the history h diverges from the given history. A history
// assigns each log position to the run (process start) that wrote it. The result is the first run
// of h whose starting position belongs to a different run in the given history.
func (h *history) branchFrom(other *history) branch {
	at := 0
	for i, r := range h.runs {
		for at+1 < len(other.runs) && other.runs[at+1].start <= r.start {
			at++
		}
		if o := other.runs[at]; o.start <= r.start && r.start <= other.synced && o.id != r.id {
			return branch{start: r.start, joined: slices.ContainsFunc(h.runs[i:], func(r run) bool { return r.joined })}
		}
	}
	return branch{start: noBranch}
}
