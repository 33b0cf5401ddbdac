package multiraft

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

// SlowApply is the duration above which applying a batch counts as slow. It is etcd's default.
const SlowApply = 100 * time.Millisecond

// Stats are the counters of all groups of a host, since its start.
type Stats struct {
	// Log holds the statistics of the raft log store.
	Log logstore.Stats
	// Proposed counts the appended proposals, and Pending those whose outcome has not been
	// collected and that have not timed out. Failed counts the proposals that were rejected or are
	// not known to be applied.
	Proposed, Pending, Failed uint64
	// Applied counts the applied entries. Applies has the durations of the batches, and SlowApplies
	// counts those above SlowApply.
	Applied, SlowApplies uint64
	Applies              timeutil.HistogramSnapshot
	// Unapplied counts the committed entries that are being applied or wait behind those.
	Unapplied uint64
	// ReadIndexes counts the calls of ReadIndex, and ReadIndexesFailed the calls that failed.
	// ReadIndexesRepeated counts the internal retries of those calls.
	ReadIndexes, ReadIndexesFailed, ReadIndexesRepeated uint64
	// Withheld counts the heartbeats that were not sent because their Raft groups were idle.
	// Repeated counts the heartbeats and heartbeat responses that this member generated for its own
	// replicas, on behalf of a member that had stalled or reconnected.
	Withheld, Repeated uint64
	// Deferred counts the incoming appends whose entries were dropped, because the local followers
	// already held too many unapplied entries. The leader sends such entries again.
	Deferred uint64
	// Restoring is the number of replicas that are installing a snapshot. Restored counts the
	// installed snapshots.
	Restoring int64
	Restored  uint64
}

// The histogram buckets match etcd's.
const (
	lowestApply  = 100 * time.Microsecond
	applyBuckets = 20
)

// counters holds the values that Stats reports.
type counters struct {
	proposed, failed                  atomic.Uint64
	pending                           pendingProposals
	applied, slowApplies              atomic.Uint64
	applies                           *timeutil.Histogram
	reads, readsFailed, readsRepeated atomic.Uint64
	restoring                         atomic.Int64
	restored                          atomic.Uint64
}

// Stats returns the current counters.
func (h *Host) Stats() Stats {
	c := &h.counters
	s := Stats{
		Proposed: c.proposed.Load(), Pending: c.pending.count(h.uptime()),
		Failed: c.failed.Load(), Applied: c.applied.Load(), SlowApplies: c.slowApplies.Load(), Applies: c.applies.Snapshot(),
		ReadIndexes: c.reads.Load(), ReadIndexesFailed: c.readsFailed.Load(), ReadIndexesRepeated: c.readsRepeated.Load(),
		Withheld: h.filters.Withheld.Load(), Repeated: h.filters.Injected.Load(), Deferred: h.filters.Deferred.Load(),
		Restoring: c.restoring.Load(), Restored: c.restored.Load(),
	}
	h.replicas.Range(func(_, value any) bool {
		r := value.(*replica)
		if from, commit := r.applyingFrom.Load(), r.commit.Load(); r.applying.Stalled() > 0 && commit >= from {
			s.Unapplied += commit - from + 1
		}
		return true
	})
	if logs := h.logs.Load(); logs != nil {
		if err := h.enter(); err == nil { // enter keeps the log open while Stats reads it
			s.Log = logs.Stats()
			h.leave()
		}
	}
	return s
}

// DiskDelay returns the total time in which a busy disk has delayed writes to the Raft log.
func (h *Host) DiskDelay() time.Duration {
	if logs := h.logs.Load(); logs != nil {
		return logs.DiskDelay()
	}
	return 0
}

// DiskCongested reports whether a busy disk has recently delayed writes to the Raft log for so long
// that background work must slow down.
func (h *Host) DiskCongested() bool {
	logs := h.logs.Load()
	return logs != nil && logs.DiskCongested()
}

// Stands reports a possible stall. It describes the Raft log write or call of Apply that has been
// running the longest, and returns its duration so far. The duration is 0 if none is running.
func (h *Host) Stands() (what string, long time.Duration) {
	if logs := h.logs.Load(); logs != nil {
		what, long = "writing the raft log", logs.Stands()
	}
	h.replicas.Range(func(_, value any) bool {
		r := value.(*replica)
		if d := r.applying.Stalled(); d > long {
			what, long = fmt.Sprintf("applying the log of shard %d", r.shard), d
		}
		return true
	})
	return what, long
}

// DiskStall returns how long a hung disk has been holding up this host: a write to the Raft log, or
// a call of Apply while the state machines' disk completes no write. It is cheap on a healthy host.
func (h *Host) DiskStall() (long time.Duration) {
	if logs := h.logs.Load(); logs != nil {
		long = logs.Stands()
	}
	if h.cfg.StoreStall != nil {
		if stores := h.cfg.StoreStall(); stores >= h.cfg.Election {
			_, blocked := h.Stands()
			long = max(long, min(stores, blocked))
		}
	}
	return long
}

func (h *Host) uptime() time.Duration { return time.Since(h.clock.began) }

// settle counts the outcome of a proposal.
func (c *counters) settle(began time.Duration, kind OutcomeKind) {
	c.pending.remove(began)
	if kind != Applied {
		c.failed.Add(1)
	}
}

// appliedBatch counts one call of Apply.
func (c *counters) appliedBatch(entries int, took time.Duration) {
	c.applied.Add(uint64(entries))
	c.applies.Observe(took)
	if took > SlowApply {
		c.slowApplies.Add(1)
	}
}

// LogLatency returns the durations of all writes to the raft log so far, including their syncs. It
// is cheap enough to poll.
func (h *Host) LogLatency() timeutil.HistogramSnapshot {
	if logs := h.logs.Load(); logs != nil {
		return logs.WriteLatency()
	}
	return timeutil.HistogramSnapshot{}
}

// ProbeLog syncs an empty write to the Raft log, so that LogLatency gets a sample even if no group
// writes. A write error exits the process, as it does for any write to the log.
func (h *Host) ProbeLog() {
	if h.enter() != nil {
		return
	}
	defer h.leave()
	if err := h.logs.Load().Probe(); err != nil {
		h.end(err)
	}
}
