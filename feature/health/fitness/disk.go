package fitness

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// slowSync is the duration above which a Raft log write counts as slow. Syncs that take longer
	// than the election timeout need no detection, because Raft then elects another leader.
	slowSync = 250 * time.Millisecond
	// slowStreak is how many slow writes in a row make a disk slow.
	slowStreak = 3
	// A sampling interval counts as slow if at least 1/slowShare of its writes are slow. Occasional
	// outliers under load therefore do not count.
	slowShare = 4
	// recoveryTime is how long a slow disk must go without a slow sample before it counts as
	// healthy again.
	recoveryTime = 10 * time.Second
	// A disk may be slow only under an owner's load, and ownership would then keep moving between
	// members. So a slow disk must also go without a streak of slow writes for a probation period.
	// That period starts at recoveryTime, and doubles up to maxProbation whenever the disk becomes
	// slow again within relapseTime of its recovery.
	maxProbation = 5 * time.Minute
	relapseTime  = 10 * time.Minute
)

// Disk detects a slow disk from the latency of the raft log. The zero value uses the default
// election timeout. It is safe for concurrent use.
type Disk struct {
	Election time.Duration

	shortage atomic.Pointer[Shortage]

	mu sync.Mutex
	// writes and slowWrites count all Raft log writes and the slow ones, as of the last call of
	// Observe.
	writes, slowWrites uint64
	streak             uint64
	lastSlow           time.Time
	slow, recent       bool
	outOfInodes        string
	// relapses counts how often in a row the disk became slow within relapseTime of recoveredAt.
	// It determines the probation period, which runs from lastStreak.
	relapses                int
	lastStreak, recoveredAt time.Time
}

// Observe updates the disk's state from s, the cumulative histogram of Raft log write latencies.
// Each call is one sample, covering the writes since the previous call.
func (d *Disk) Observe(s timeutil.HistogramSnapshot, now time.Time) {
	if len(s.Bounds) == 0 {
		return
	}
	bucket, _ := slices.BinarySearch(s.Bounds, timeutil.ScaleTimeout(slowSync, d.Election))
	slowTotal := s.Count - s.Cumulative[min(bucket, len(s.Bounds)-1)]
	d.mu.Lock()
	defer d.mu.Unlock()
	writes, slow := s.Count-d.writes, slowTotal-d.slowWrites
	d.writes, d.slowWrites = s.Count, slowTotal
	switch {
	case slow > 0 && slow*slowShare >= writes:
		d.streak, d.lastSlow = d.streak+slow, now
	case writes > 0:
		d.streak = 0
	}
	d.recent = !d.lastSlow.IsZero() && now.Sub(d.lastSlow) < recoveryTime
	// A slow disk counts as healthy again only after a fast write has reset d.streak, the count of
	// consecutive slow writes. If the passing of time were enough, shards would return to an idle
	// member whose disk is still slow.
	switch {
	case d.streak >= slowStreak:
		if !d.slow {
			d.countRelapse(now)
		}
		d.slow, d.lastStreak = true, d.lastSlow
	case d.slow && !d.recent && now.Sub(d.lastStreak) >= timeutil.BackoffDelay(recoveryTime, maxProbation, d.relapses):
		d.slow, d.recoveredAt = false, now
	}
}

// countRelapse updates d.relapses for a disk that becomes slow now.
func (d *Disk) countRelapse(now time.Time) {
	if now.Before(d.recoveredAt.Add(relapseTime)) {
		d.relapses++
	} else {
		d.relapses = 0
	}
}

// State reports whether the disk is slow, and whether it had any slow sample recently. A full disk
// counts as slow.
func (d *Disk) State() (slow, recent bool) {
	full := d.fullness() != ""
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.slow || full, d.recent || full
}

// fullness returns why the disk accepts no writes, as a phrase that follows the member's name. It
// returns "" if the disk is not full.
func (d *Disk) fullness() string {
	switch {
	case d.OutOfInodes() != "":
		return "has no free inodes"
	case d.Shortage().PausedDir != "":
		return "has a full disk"
	}
	return ""
}

// SetOutOfInodes records a directory whose disk has no free inodes, or "" if there is none.
func (d *Disk) SetOutOfInodes(dir string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.outOfInodes = dir
}

// OutOfInodes returns the directory that was last passed to SetOutOfInodes.
func (d *Disk) OutOfInodes() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.outOfInodes
}

// Shortage describes how a host copes with a lack of disk space or inodes. The host monitor decides
// that. The zero value means that nothing is short.
type Shortage struct {
	// Low means that other members must not rely on this host to store further writes.
	Low bool
	// Needed means that the disk is full, and that some Raft group has no quorum with space. Writes
	// must then stop.
	Needed bool
	// PausedDir is the directory whose disk is full, if any shard continues without this host.
	PausedDir string
	// Replicas holds the affected replicas by the host-wide ID of their Raft group.
	Replicas map[uint64]Replica
}

// Replica is the effect of a Shortage on one local replica.
type Replica struct {
	// Paused means that the replica accepts no log entries.
	Paused bool
	// Bypassed means that reads and watches use other members, because the replica is paused or has
	// not caught up since.
	Bypassed bool
	// Spare means that the other voters form a quorum that accepts log entries.
	Spare bool
	// MustVote means that too few other voters have been running for a while.
	MustVote bool
}

// SetShortage publishes a decision. The caller must not change s.Replicas afterward.
func (d *Disk) SetShortage(s Shortage) { d.shortage.Store(&s) }

// Shortage returns the last decision. It takes no lock.
func (d *Disk) Shortage() Shortage {
	if s := d.shortage.Load(); s != nil {
		return *s
	}
	return Shortage{}
}

// Replica returns the state of the local replica of a Raft group. It takes no lock.
func (d *Disk) Replica(group uint64) Replica { return d.Shortage().Replicas[group] }

// PausedReplicas counts the paused replicas.
func (d *Disk) PausedReplicas() (n int64) {
	for _, r := range d.Shortage().Replicas {
		if r.Paused {
			n++
		}
	}
	return n
}
