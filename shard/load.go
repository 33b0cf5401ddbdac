package shard

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// One in sampleEvery writes is sampled. That costs almost nothing, and gives enough samples to
	// detect a load of 1,000 writes per second.
	sampleEvery = 64
	// sampleKeys is the number of most recent samples that are kept.
	sampleKeys = 256
	// balancedSamples is the minimum number of samples needed to choose a split key. balancedShare
	// is the minimum fraction of the samples that must fall on each side of that key.
	balancedSamples = 64
	balancedShare   = 0.25
)

// samples holds the keys of a sample of the writes that the replica has served as the owner.
type samples struct {
	mu struct {
		sync.Mutex
		total int64
		keys  [][]byte
		next  int
	}
}

// wrote counts a write, and samples one in sampleEvery.
func (s *samples) wrote(key []byte) {
	if rand.Uint32()%sampleEvery != 0 {
		return
	}
	s.take(key)
}

func (s *samples) take(key []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.total++
	if len(s.mu.keys) < sampleKeys {
		s.mu.keys = append(s.mu.keys, bytes.Clone(key))
		return
	}
	s.mu.keys[s.mu.next] = append(s.mu.keys[s.mu.next][:0], key...)
	s.mu.next = (s.mu.next + 1) % sampleKeys
}

// writes estimates the number of writes so far.
func (s *samples) writes() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.total * sampleEvery
}

// balanced returns a key that divides the sampled writes of span about evenly. It returns nil if
// there are too few samples, or if one key is so hot that no split would spread the load.
func (s *samples) balanced(span keyspace.Span) []byte {
	s.mu.Lock()
	var keys [][]byte
	for _, k := range s.mu.keys {
		if span.Contains(k) {
			keys = append(keys, bytes.Clone(k))
		}
	}
	s.mu.Unlock()
	if len(keys) < balancedSamples {
		return nil
	}
	slices.SortFunc(keys, bytes.Compare)
	var best []byte
	distance := len(keys)
	for i, k := range keys {
		// Consider only the first occurrence of each key, so that exactly i samples are below k.
		// Skip the span's start, which cannot be a split key.
		if bytes.Equal(k, keys[max(i-1, 0)]) || bytes.Equal(k, span.Start) {
			continue
		}
		few := min(i, len(keys)-i)
		if d := abs(len(keys) - 2*i); float64(few) >= balancedShare*float64(len(keys)) && d < distance {
			best, distance = k, d
		}
	}
	return best
}

func abs(n int) int { return max(n, -n) }

// Load is an owner's report of a shard's size and traffic.
type Load struct {
	// Bytes is the shard's size on disk. If that size exceeds the threshold for a split, Bytes
	// excludes old versions of keys, because a split does not reduce them. Reads is the number of
	// reads since this replica started. Writes is an estimate of the number of writes.
	Bytes, Reads, Writes int64
	// TotalBytes always includes old versions. Empty is true if the shard has no current keys.
	TotalBytes int64
	Empty      bool
	// CrossShard counts the cross-shard transactions that the replica has logged as the owner.
	CrossShard int64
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
	l := Load{Reads: r.traffic.reads.Load(), Writes: r.samples.writes(), Balanced: r.samples.balanced(span.Intersect(keyspace.Users()))}
	l.CrossShard = r.traffic.crossShard.Load()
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
