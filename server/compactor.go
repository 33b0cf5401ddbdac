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

// CompactorConfig configures a Compactor.
type CompactorConfig struct {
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

// Compactor compacts until it is closed.
type Compactor struct {
	cfg    CompactorConfig
	log    *zap.Logger
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// NewCompactor returns a compactor that does nothing until Start.
func NewCompactor(cfg CompactorConfig) *Compactor {
	c := &Compactor{cfg: cfg, log: cfg.Logger}
	if c.log == nil {
		c.log = zap.NewNop()
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Start starts the compaction loop, unless automatic compaction is disabled.
func (c *Compactor) Start() {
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
func (c *Compactor) run(every time.Duration, decide func(now time.Time, revision int64) int64, done func(time.Time, int64)) {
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

func (c *Compactor) current(limit time.Duration) (revision int64, ok bool) {
	ctx, cancel := context.WithTimeout(c.ctx, max(limit, time.Second))
	defer cancel()
	revision, err := c.cfg.Current(ctx)
	return revision, err == nil // without a sequencer there is no revision to sample
}

func (c *Compactor) compact(revision int64) bool {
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
func (c *Compactor) Close() {
	c.cancel()
	c.wg.Wait()
}
