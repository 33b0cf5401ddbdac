package lineage

import (
	"math"
	"slices"
)

// run is a period during which one process had a member's log open.
type run struct {
	id uint32
	// start is the run's first position. The run ends where the next one starts.
	start uint64
	// joined is set once the process has caught up with a quorum.
	joined bool
}

// history is what is known about one member's log.
type history struct {
	member uint64
	// runs are the newest runs, in order and without gaps. There is at least one.
	runs []run
	// synced is the last position that is known to be durable. It belongs to the last run.
	synced uint64
}

func (h *history) last() *run { return &h.runs[len(h.runs)-1] }

// branch is the part of a history that has reused positions of another history.
type branch struct {
	// start is the first reused position, or noBranch.
	start uint64
	// joined reports whether a quorum has continued on the branch.
	joined bool
}

const noBranch = math.MaxUint64

// branchFrom finds the first run of h that starts at a position that other assigns to another run.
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
