package shard

import (
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// writeTrace records when a traced write reached each stage. The trace spans are created when the
// response is sent. That may happen on another goroutine while the write is still in progress, so
// the times of the stages are atomic.
type writeTrace struct {
	began time.Time
	// evaluating, queued and applying are in nanoseconds after began, or 0 if the write has not
	// reached that stage.
	evaluating, queued, applying atomic.Int64
}

// newWriteTrace returns nil for a write that is not traced. All methods accept a nil receiver.
func newWriteTrace(req *Request) *writeTrace {
	if !reqctx.TraceSampled(req.Ctx) {
		return nil
	}
	return &writeTrace{began: time.Now()}
}

func (t *writeTrace) note(station *atomic.Int64, at time.Time) {
	station.Store(max(int64(at.Sub(t.began)), 1))
}

func (t *writeTrace) evaluate() {
	if t != nil {
		t.note(&t.evaluating, time.Now())
	}
}

func (t *writeTrace) queue() {
	if t != nil {
		t.note(&t.queued, time.Now())
	}
}

func (t *writeTrace) apply(began time.Time) {
	if t != nil {
		t.note(&t.applying, began)
	}
}

// end emits the trace spans.
func (t *writeTrace) end(w *holder) {
	if t == nil {
		return
	}
	at := func(station *atomic.Int64) time.Time {
		if after := station.Load(); after > 0 {
			return t.began.Add(time.Duration(after))
		}
		return time.Time{}
	}
	now := time.Now()
	or := func(a, b time.Time) time.Time {
		if a.IsZero() {
			return b
		}
		return a
	}
	evaluating, queued, applying := at(&t.evaluating), at(&t.queued), at(&t.applying)
	shard := attribute.Int64("kvd.shard", int64(w.first.cfg.Shard))
	reqctx.RecordPastSpan(w.req.Ctx, "shard.latch", t.began, or(evaluating, now), shard)
	reqctx.RecordPastSpan(w.req.Ctx, "shard.evaluate", evaluating, or(queued, now), shard)
	reqctx.RecordPastSpan(w.req.Ctx, "shard.propose", queued, or(applying, now), shard)
	reqctx.RecordPastSpan(w.req.Ctx, "shard.apply", applying, now, shard)
}

const (
	// A replica keeps its slowWrites slowest writes for the current and the previous interval of
	// length slowSpan.
	slowWrites = 64
	slowSpan   = 5 * time.Minute
)

// SlowWrite breaks down the latency of a write on the shard's owner.
type SlowWrite struct {
	Shard uint64
	// Revision identifies the write in the cluster.
	Revision int64
	// Latched is the time until evaluation, spent waiting for other writes of the same keys. Queued
	// is the time until the write had a revision and was proposed. Committed is the time until a
	// quorum stored it and this replica applied it.
	Latched, Queued, Committed time.Duration
}

func newSlowWrites() *logging.SlowestList[SlowWrite] {
	return logging.NewSlowestList[SlowWrite](slowWrites, slowSpan)
}

// noteSlow records a write if it is among the slowest recent ones.
func (t *tenure) noteSlow(revision int64, began, queued, proposed, now time.Time) {
	took := now.Sub(began)
	if !t.slowWrites().Wants(took, now) {
		return
	}
	t.slowWrites().Add(logging.SlowestEntry[SlowWrite]{At: now, Took: took, What: SlowWrite{
		Shard: t.cfg.Shard, Revision: revision, Latched: queued.Sub(began), Queued: proposed.Sub(queued), Committed: now.Sub(proposed),
	}})
}

// Slowest returns the slowest recent writes that this replica served as the owner.
func (r *Replica) Slowest(now time.Time) []logging.SlowestEntry[SlowWrite] {
	return r.slow.Entries(now)
}
