package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// The compactor compacts history automatically, by age or by number of revisions, as configured
// by etcd's --auto-compaction-mode and --auto-compaction-retention.
//
// Guarantees:
//
//   - In periodic mode, a revision is compacted only after it has been observed to be at least as
//     old as the retention. Compactions run once per retention period, and at least once per hour.
//   - In revision mode, every five minutes the revisions that are more than the retention behind
//     are compacted.
//   - Only the owner of the placement group compacts, so each compaction runs once per cluster. All
//     members sample revisions, so the retention period does not restart when the owner changes.
//   - A failure is logged once and retried with the next sample.
//
// It must never compact based on a wall clock. Ages are measured on this member's monotonic clock.

const (
	// maxInterval is the longest time between two periodic compactions, as in etcd.
	maxInterval = time.Hour
	// samplesPerInterval is how often the revision is sampled per interval, as in etcd.
	samplesPerInterval = 10
	// revisionInterval is the time between two compactions in revision mode, as in etcd.
	revisionInterval = 5 * time.Minute
	// minSample is the shortest interval between revision samples. It prevents a busy loop with the
	// very short retention periods that only tests use.
	minSample = 10 * time.Millisecond
)

// compactorConfig configures a compactor.
type compactorConfig struct {
	// Period is how long history is kept. 0 means no time limit.
	Period time.Duration
	// Revisions is how many revisions are kept. 0 means no limit on their number.
	Revisions int64
	// Current returns the cluster's current revision.
	Current func(ctx context.Context) (int64, error)
	// Owner reports whether this member is responsible for compaction.
	Owner func() bool
	// Compact raises the compaction revision.
	Compact func(ctx context.Context, revision int64) error
	Logger  *zap.Logger
}

// compactor runs from Start until it is closed.
type compactor struct {
	cfg    compactorConfig
	log    *zap.Logger
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// newCompactor returns a compactor that does nothing until Start.
func newCompactor(cfg compactorConfig) *compactor {
	c := &compactor{cfg: cfg, log: cfg.Logger}
	if c.log == nil {
		c.log = zap.NewNop()
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Start starts the compaction loop, unless automatic compaction is disabled.
func (c *compactor) Start() {
	switch {
	case c.cfg.Period > 0:
		w := newWindow(c.cfg.Period)
		c.run(w.sample, func(now time.Time, revision int64) int64 {
			w.record(now, revision)
			return w.due(now)
		}, w.compacted)
	case c.cfg.Revisions > 0:
		c.run(revisionInterval, func(_ time.Time, revision int64) int64 {
			return revision - c.cfg.Revisions
		}, func(time.Time, int64) {})
	}
}

// run starts the compaction loop. At each tick, it passes the current revision to decide, which
// returns the revision to compact. It calls done after each compaction.
func (c *compactor) run(every time.Duration, decide func(now time.Time, revision int64) int64, done func(time.Time, int64)) {
	c.wg.Go(func() {
		last := int64(0)
		for range timeutil.Every(c.ctx, every) {
			if revision, ok := c.current(every); ok {
				now := time.Now()
				if due := decide(now, revision); due > last && c.cfg.Owner() && c.compact(due) {
					last = due
					done(now, due)
				}
			}
		}
	})
}

func (c *compactor) current(limit time.Duration) (revision int64, ok bool) {
	ctx, cancel := context.WithTimeout(c.ctx, max(limit, time.Second))
	defer cancel()
	revision, err := c.cfg.Current(ctx)
	return revision, err == nil // without a sequencer there is no revision to sample
}

func (c *compactor) compact(revision int64) bool {
	ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
	defer cancel()
	began := time.Now()
	err := c.cfg.Compact(ctx, revision)
	if err != nil && !isCompacted(err) {
		if c.ctx.Err() == nil {
			c.log.Warn("could not compact history", zap.Int64("revision", revision), zap.Error(err))
		}
		return false
	}
	c.log.Info("compacted history", zap.Int64("revision", revision), zap.Duration("took", time.Since(began)))
	return true
}

// isCompacted reports whether the revision was already compacted.
func isCompacted(err error) bool {
	var coded interface{ GRPCStatus() *status.Status }
	return errors.As(err, &coded) && coded.GRPCStatus().Message() == status.Convert(rpctypes.ErrGRPCCompacted).Message()
}

// Close stops the compactor.
func (c *compactor) Close() {
	c.cancel()
	c.wg.Wait()
}

// window holds the revision samples of the last retention period, and finds the revision that is
// old enough to be compacted.
type window struct {
	period, interval, sample time.Duration
	samples                  []sample
	// last is the time of the last compaction, or of the first sample if there has been none.
	last time.Time
	// begun is set after the first compaction. The first compaction waits for the full retention
	// period, w.period. Later compactions run every w.interval.
	begun bool
}

// sample is a revision and the time at which it was current.
type sample struct {
	at       time.Time
	revision int64
}

func newWindow(period time.Duration) *window {
	interval := min(period, maxInterval)
	return &window{period: period, interval: interval, sample: max(interval/samplesPerInterval, minSample)}
}

// record adds a sample of the current revision.
func (w *window) record(now time.Time, revision int64) {
	if w.last.IsZero() {
		w.last = now
	}
	w.samples = append(w.samples, sample{now, revision})
	// Of the samples that are older than the retention period, only the newest is needed.
	for len(w.samples) > 1 && now.Sub(w.samples[1].at) >= w.period {
		w.samples = w.samples[1:]
	}
}

// due returns the revision to compact now, or 0 if no compaction is due.
func (w *window) due(now time.Time) int64 {
	wait := w.period
	if w.begun {
		wait = w.interval
	}
	if now.Sub(w.last) < wait || len(w.samples) == 0 || now.Sub(w.samples[0].at) < w.period {
		return 0
	}
	return w.samples[0].revision
}

// compacted records a compaction.
func (w *window) compacted(now time.Time, _ int64) { w.last, w.begun = now, true }
