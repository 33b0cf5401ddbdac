package backup

import "time"

// A client that has seen a revision of the old cluster resumes its watch after that revision. If a
// restored cluster uses that revision again, the client misses changes without an error. By
// default, a restore therefore continues above every revision that a client can have seen, and
// compacts there. The client then gets ErrCompacted and lists its keys again.

// FixedBump exceeds the writes that a cluster has accepted since its snapshot.
const FixedBump = 1_000_000_000

// clockEpoch and clockTick define ClockRevision. The result has at most 14 digits until 2057, which
// even Lua's JSON library encodes exactly.
var clockEpoch = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

const clockTick = 10 * time.Microsecond

// ClockRevision returns the revision at which a restore continues by default. It grows by 100,000
// per second, which is faster than a cluster's revision. So it also exceeds the revisions of a
// cluster that an earlier restore has created, whichever snapshot that restore used.
func ClockRevision() int64 { return int64(time.Since(clockEpoch) / clockTick) }

// BumpFor returns the amount that a restore adds to the given revision by default. It passes
// ClockRevision only if the clock is behind, because the next restore could otherwise end up lower.
func BumpFor(revision int64) int64 {
	if clock := ClockRevision(); clock > max(revision, FixedBump) {
		return clock - revision
	}
	return FixedBump
}
