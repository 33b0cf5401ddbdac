package shard

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Load is an owner's report of a shard's size and traffic.
type Load struct {
	// Bytes is the shard's size on disk. If that size exceeds the threshold for a split, Bytes
	// excludes old versions of keys, because a split does not reduce them. Reads and Writes count
	// the requests since this replica started, and WrittenBytes is the size of the writes.
	Bytes, Reads, Writes, WrittenBytes int64
	// TotalBytes always includes old versions. Empty is true if the shard has no current keys.
	TotalBytes int64
	Empty      bool
	// CrossShard counts the cross-shard transactions that the replica has logged as the owner.
	CrossShard int64
	// Wait is the total time in which writes had to wait for the shard's serial stages: the replica
	// was applying earlier entries, or a full batch of writes was queued.
	Wait time.Duration
	// Balanced is the key that halves the recent writes, and Middle the key that halves the size.
	// Each is nil if there is no such key.
	Balanced, Middle []byte
}

// Load reports the shard's size and traffic, and is meant for the owner. It computes Middle only if
// the shard is larger than splitBytes.
func (r *Replica) Load(ctx context.Context, splitBytes int64) (Load, error) {
	return r.LoadWithin(ctx, splitBytes, 0)
}

// LoadWithin is like Load, but also computes Middle if TotalBytes exceeds a positive maxBytes.
func (r *Replica) LoadWithin(ctx context.Context, splitBytes, maxBytes int64) (Load, error) {
	store, d := r.Store(), r.Descriptor()
	if store == nil || d == nil {
		return Load{}, ErrClosed
	}
	span := keyspace.Span{Start: d.Start, End: d.End}
	l := Load{Reads: r.traffic.reads.Load(), Writes: r.traffic.writes.Load(), WrittenBytes: r.traffic.writtenBytes.Load(),
		CrossShard: r.traffic.crossShard.Load(), Wait: r.traffic.stall.Total(),
		Balanced: r.traffic.writeSample.Median(span.Intersect(keyspace.Users()))}
	total, err := store.SpanBytes(span)
	if err != nil {
		return l, err
	}
	sizes := store.Sizes()
	l.Bytes, l.TotalBytes, l.Empty = total, total, sizes.KeysExact && sizes.Keys == 0
	if maxBytes > 0 && total > maxBytes {
		l.Middle, err = store.MiddleKey(ctx, span.Intersect(keyspace.Users()))
		return l, err
	}
	if total <= splitBytes {
		return l, nil
	}
	// Only live data, without old versions, counts toward the split threshold. A cached estimate is
	// good enough to show that the shard is below the threshold. Otherwise make a fresh estimate,
	// because the result may cause a split.
	now := time.Now()
	if live, ok := r.surveyed.Load().liveBytes(now, d.Generation, total); ok && live <= splitBytes {
		l.Bytes = live
		return l, nil
	}
	share, err := liveShare(ctx, store, span.Intersect(keyspace.Users()))
	if err != nil {
		return l, err
	}
	l.Bytes = int64(share * float64(total))
	r.surveyed.Store(&survey{at: now, generation: d.Generation, total: total, live: l.Bytes})
	if l.Bytes <= splitBytes {
		return l, nil
	}
	l.Middle, err = store.MiddleKey(ctx, span.Intersect(keyspace.Users()))
	return l, err
}

// SampleRequests turns the sampling of request keys on or off. While it is on, it must be called
// at regular intervals. It then returns the keys at which a split would divide the recent requests,
// or the reason why there are none.
func (r *Replica) SampleRequests(on bool) (boundaries []*kvdpb.LoadBoundary, obstacle string) {
	s, d := r.traffic.sample.Load(), r.Descriptor()
	if !on || d == nil {
		r.traffic.sample.Store(nil)
		return nil, ""
	}
	if s == nil {
		s = new(keySample)
		r.traffic.sample.Store(s)
	}
	s.Adapt(r.traffic.reads.Load() + r.traffic.writes.Load())
	found, obstacle := s.Boundaries(keyspace.Span{Start: d.Start, End: d.End}.Intersect(keyspace.Users()))
	for _, b := range found {
		boundaries = append(boundaries, &kvdpb.LoadBoundary{Key: b.Key, Share: b.Share})
	}
	return boundaries, obstacle
}

const (
	// surveyRows and surveyBytes limit the sample of rows that is read to estimate what fraction of
	// a shard is old versions.
	surveyRows  = 2000
	surveyBytes = 1 << 20
	// surveyLasts is how long an estimate of a shard's live size is reused. An estimate takes tens
	// of milliseconds, and every shard with much history would otherwise repeat it for each load
	// report.
	surveyLasts = 5 * time.Minute
)

// survey is a cached estimate of a shard's size: total includes old versions, and live does not.
type survey struct {
	at          time.Time
	generation  uint64
	total, live int64
}

// liveBytes estimates the shard's current size without old versions, from the cached estimate s. It
// assumes that all data added since then is live. ok is false if s is nil, too old or from another
// generation of the shard. ok is also false if the shard has shrunk noticeably, because its history
// may have been removed.
func (s *survey) liveBytes(now time.Time, generation uint64, total int64) (_ int64, ok bool) {
	if s == nil || s.generation != generation || now.Sub(s.at) >= surveyLasts || total < s.total-s.total/16 {
		return 0, false
	}
	return s.live + max(total-s.total, 0), true
}

// liveShare estimates the fraction of a span's bytes that belongs to current versions of keys
// rather than to history.
func liveShare(ctx context.Context, store *mvcc.Store, span keyspace.Span) (float64, error) {
	sn := store.NewSnapshot()
	defer sn.Close()
	live, old := 0.0, 0.0
	_, err := sn.Survey(ctx, span, surveyRows, surveyBytes, func(s *mvcc.Surveyed, weight float64) {
		live += float64(s.LiveBytes) * weight
		old += float64(s.OldBytes) * weight
	})
	if live+old == 0 {
		return 1, err
	}
	return live / (live + old), err
}

// minRateInterval is the shortest interval over which rates are computed.
const minRateInterval = time.Second

// traffic counts the requests that a replica serves as the owner. Requests do not read a clock.
// Rates come from the periodic samples of Measure.
type traffic struct {
	reads, writes atomic.Int64
	crossShard    atomic.Int64
	rates         atomic.Pointer[kvdpb.Traffic]
	writtenBytes  atomic.Int64
	// stall measures [Load.Wait].
	stall pressure.Stall
	// batchedReads counts the gets of followers' batches beyond the first. They are traffic, but
	// cost the owner little.
	batchedReads atomic.Int64
	// writeSample has the keys of some writes. sample includes reads, and exists only while the
	// balancer looks for split keys.
	writeSample keySample
	sample      atomic.Pointer[keySample]

	mu struct {
		sync.Mutex
		at            time.Time
		reads, writes int64
	}
}

func (t *traffic) sampleWrite(spans []keyspace.Span) {
	t.writeSample.Add(spans, true)
	t.sample.Load().Add(spans, true)
}

// Measure samples the request counters for Traffic.
func (r *Replica) Measure(now time.Time) { r.traffic.measure(now) }

func (t *traffic) measure(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	past := now.Sub(t.mu.at)
	if past < minRateInterval {
		return
	}
	reads, writes := t.reads.Load()+t.batchedReads.Load(), t.writes.Load()
	if !t.mu.at.IsZero() {
		t.rates.Store(&kvdpb.Traffic{
			Reads: float64(reads-t.mu.reads) / past.Seconds(), Writes: float64(writes-t.mu.writes) / past.Seconds(),
		})
	}
	t.mu.at, t.mu.reads, t.mu.writes = now, reads, writes
}

// Traffic returns the requests per second that the replica served as the owner between the last two
// calls of Measure, or nil before the second call. The caller must not modify the result.
func (r *Replica) Traffic() *kvdpb.Traffic { return r.traffic.rates.Load() }

// Reads returns the number of reads that the replica has served as the owner.
func (r *Replica) Reads() int64 { return r.traffic.reads.Load() }
