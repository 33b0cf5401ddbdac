package mvcc

import (
	"bytes"
	"context"
	"errors"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// minSplitBuckets is the number of key counter buckets that a span needs for the bucket
	// boundaries to serve as candidate split keys. With fewer buckets, the span's first
	// maxSplitCandidates keys are the candidates.
	minSplitBuckets    = 16
	maxSplitCandidates = 4 * bucketMax
	// maxSplitRows is the maximum number of rows that MiddleKey measures one by one to find a split
	// key. Pebble estimates sizes per block, which is too coarse if one block refers to hundreds of
	// large values in blob files.
	maxSplitRows = 4 * maxSplitCandidates
)

// MiddleKey returns a split key strictly inside span that divides it into halves of about the same
// size on disk. The key exists or once existed. The result is nil if there is no such key, or if
// the span's size is not known yet.
func (s *Store) MiddleKey(ctx context.Context, span keyspace.Span) ([]byte, error) {
	span = span.Intersect(keyspace.All())
	whole, err := s.SpanBytes(span)
	if err != nil || whole == 0 {
		return nil, err
	}
	if key, all, err := s.middleOfRows(ctx, span); err != nil || all {
		return key, err
	}
	keys, err := s.boundaries(ctx, span)
	if err != nil {
		return nil, err
	}
	i := sort.Search(len(keys), func(i int) bool {
		if err != nil {
			return true
		}
		var left int64
		left, err = s.SpanBytes(keyspace.Span{Start: span.Start, End: keys[i]})
		return left >= whole/2
	})
	if err != nil || len(keys) == 0 {
		return nil, err
	}
	return keys[min(i, len(keys)-1)], nil
}

// middleOfRows finds the split key of a span with few rows, by measuring each row. all is false if
// the span has too many rows for that.
func (s *Store) middleOfRows(ctx context.Context, span keyspace.Span) (middle []byte, all bool, err error) {
	type sized struct {
		key []byte
		// before is the total size of the span's rows that sort before this key.
		before int
	}
	sn := s.NewSnapshot()
	defer sn.Close()
	if sn.err != nil || len(sn.g.counters.starts(span)) >= minSplitBuckets {
		return nil, false, sn.err
	}
	var keys []sized
	size, rows := 0, 0
	err = sn.scanRows(appendPrefix(nil, span.Start), appendPrefix(nil, span.End), func(it *pebble.Iterator) error {
		if rows++; rows > maxSplitRows {
			return errTooMany
		}
		if rows%checkEvery == 0 {
			if err := sn.proceed(ctx); err != nil {
				return err
			}
		}
		key, _, ok := decodeVersionKey(it.Key())
		if !ok {
			return corruptf("row key %x", it.Key())
		}
		if n := len(keys); n == 0 || !bytes.Equal(keys[n-1].key, key) {
			keys = append(keys, sized{bytes.Clone(key), size})
		}
		value := it.LazyValue()
		size += len(key) + value.Len()
		return nil
	})
	if errors.Is(err, errTooMany) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	if len(keys) > 0 && bytes.Equal(keys[0].key, span.Start) {
		keys = keys[1:]
	}
	if len(keys) == 0 {
		return nil, true, nil
	}
	i := sort.Search(len(keys), func(i int) bool { return keys[i].before >= size/2 })
	return keys[min(i, len(keys)-1)].key, true, nil
}

var errTooMany = errors.New("too many rows")

// boundaries returns the candidate split keys in span, in order: the bounds of the counter buckets
// or, if there are too few, the span's first keys.
func (s *Store) boundaries(ctx context.Context, span keyspace.Span) ([][]byte, error) {
	sn := s.NewSnapshot()
	defer sn.Close()
	if sn.err != nil {
		return nil, sn.err
	}
	keys := sn.g.counters.starts(span)
	if len(keys) >= minSplitBuckets {
		return keys, nil
	}
	keys = keys[:0]
	err := sn.walk(ctx, span, 0, false, true, func(key []byte, _ int64, _ []byte) (bool, error) {
		if !bytes.Equal(key, span.Start) {
			keys = append(keys, bytes.Clone(key))
		}
		return len(keys) < maxSplitCandidates, nil
	})
	return keys, err
}

// starts returns the start keys of the buckets that begin strictly inside a span.
func (c *counters) starts(span keyspace.Span) [][]byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	var keys [][]byte
	for _, b := range c.mu.buckets {
		if bytes.Compare(b.start, span.Start) > 0 && bytes.Compare(b.start, span.End) < 0 {
			keys = append(keys, b.start)
		}
	}
	return keys
}
