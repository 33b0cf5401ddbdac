package storage

import (
	"context"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// checkEvery is how often a member checks whether history takes too much space.
	checkEvery = 10 * time.Second
	// logEvery limits how often the member logs that history takes too much space.
	logEvery = time.Hour
	// Retained history may use at most 1/quotaParts of the quota, and is discarded early if less
	// than 1/quotaParts of the quota is free.
	quotaParts = 4
	// changeBytes is the approximate overhead of a change, apart from its key and value.
	changeBytes = 80
	// minRevisions is how many revisions must have been written before their average size is
	// estimated.
	minRevisions = 100
)

// historyMeter holds what is needed to estimate the size of history.
type historyMeter struct {
	// start is the baseline from which the average size of a revision is estimated. It is nil until
	// Storage.limitHistory has run.
	start atomic.Pointer[historyStart]
	// logged is the monotonic time (timeutil.MonoNow) of the last log message about discarding
	// history early.
	logged atomic.Int64
}

// historyStart is the baseline for estimating the average size of a revision: a revision, and the
// value of changedBytes at that revision.
type historyStart struct{ revision, bytes int64 }

// limitHistory periodically discards retained history that takes space which live data needs. The
// quota counts history too, so history must be discarded before it triggers the NOSPACE alarm.
// Every member checks its own space, and history is discarded cluster-wide, so the fullest member
// decides for all.
func (s *Storage) limitHistory(ctx context.Context) {
	if s.hasEngineAlone() {
		s.history.start.Store(&historyStart{revision: s.Sum().Revision, bytes: s.changedBytes()})
	}
	for range timeutil.EveryAfter(ctx, checkEvery) {
		s.trimHistory(ctx)
	}
}

// hasEngineAlone reports whether this cluster is the only user of the storage engine: it is the
// host cluster and has never had a tenant. Only then do the engine's counters describe this cluster
// alone.
func (s *Storage) hasEngineAlone() bool {
	return s.c.Tenant == nil && s.c.Placement.View().LastTenant() == 0
}

// trimHistory discards the oldest retained history, cluster-wide, if history takes too much of this
// member's quota.
func (s *Storage) trimHistory(ctx context.Context) {
	v := s.c.Placement.View()
	floor, compacted := v.HistoryFloor(), v.CompactRevision
	if floor >= compacted {
		return
	}
	meter, now := &s.history, s.Sum()
	r := usage{used: now.LiveBytes, quota: s.Guard.Quota()}
	if start := meter.start.Load(); start != nil && now.Revision-start.revision >= minRevisions && s.hasEngineAlone() {
		r.history = (s.changedBytes() - start.bytes) / (now.Revision - start.revision) * (compacted - floor)
	}
	next := r.floor(floor, compacted)
	if next <= floor {
		return
	}
	if timeutil.MonoSince(meter.logged.Load()) >= logEvery {
		meter.logged.Store(timeutil.MonoNow())
		s.c.Log.Info("discarding history early because it uses too much space",
			zap.Int64("from-revision", next), zap.Int64("history-bytes", r.history),
			zap.Int64("store-bytes", r.used), zap.Int64("room-bytes", r.quota))
	}
	if err := s.c.Placement.Forget(ctx, next); err != nil && ctx.Err() == nil {
		s.c.Log.Warn("could not discard history", zap.Error(err))
	}
}

// changedBytes estimates the size of all changes since the process started.
func (s *Storage) changedBytes() int64 {
	stats := s.c.Host.Engine.Stats()
	return int64(stats.PutBytes + changeBytes*(stats.Puts+stats.Deletes))
}

// usage is a member's use of its quota, in bytes.
type usage struct {
	// used is the size of the store, and quota is its limit. history estimates how many of the used
	// bytes are old key versions, and is 0 if that is unknown.
	used, quota, history int64
}

// floor returns the oldest revision that the replicas can keep without history taking too much of
// the quota. The result is at least the parameter floor, which is the oldest revision that is kept
// now. It is at most the parameter compacted, which is the compaction revision.
func (r usage) floor(floor, compacted int64) int64 {
	over := max(r.history-r.quota/quotaParts, r.used-(r.quota-r.quota/quotaParts))
	switch {
	case over <= 0, r.quota <= 0: // a quota of 0 means the disk is not measured yet
		return floor
	case over >= r.history:
		return compacted
	}
	return min(compacted, floor+1+int64(float64(compacted-floor)*float64(over)/float64(r.history)))
}
