package replication

import (
	"cmp"
	"slices"
)

// Log describes the Raft log of a replica that has survived a loss of quorum.
type Log struct {
	// Last is the index of the last entry, and Commit an index that is known to be committed.
	Last, Commit uint64
	// Terms maps indexes to the term that the log has from there on, as far as that is known.
	Terms map[uint64]uint64
	// Corrupt means that the replica cannot be trusted.
	Corrupt bool
}

// termAt returns the term of the entry at an index, or 0 if it is unknown.
func (l Log) termAt(index uint64) (term uint64) {
	for first, t := range l.Terms {
		if first <= index {
			term = max(term, t)
		}
	}
	return term
}

// Best chooses among the replicas of a group as a Raft election would: by the term and then the
// index of the last entry. Without a quorum, that alone could choose a log that contradicts a
// committed entry, so such logs are excluded first. A corrupt replica is the last resort. The first
// of several equal replicas wins. replicas must not be empty.
func Best[R any](replicas []R, logOf func(R) Log) R {
	byCommit := func(a, b R) int { return cmp.Compare(logOf(a).Commit, logOf(b).Commit) }
	intact := slices.DeleteFunc(slices.Clone(replicas), func(r R) bool { return logOf(r).Corrupt })
	if len(intact) == 0 {
		return slices.MaxFunc(replicas, byCommit)
	}
	surest := logOf(slices.MaxFunc(intact, byCommit))
	intact = slices.DeleteFunc(intact, func(r R) bool {
		has, committed := logOf(r).termAt(surest.Commit), surest.termAt(surest.Commit)
		return logOf(r).Last < surest.Commit || has != 0 && committed != 0 && has != committed
	})
	return slices.MaxFunc(intact, func(x, y R) int {
		a, b := logOf(x), logOf(y)
		return cmp.Or(cmp.Compare(a.termAt(a.Last), b.termAt(b.Last)), cmp.Compare(a.Last, b.Last), byCommit(x, y))
	})
}
