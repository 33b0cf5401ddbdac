package shard

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	capacity    = 512
	maxKeyBytes = 2048
	// defaultStride is the number of requests per sampled request, until Adapt is called.
	defaultStride = 64
	// perInterval is the number of requests to sample between two calls of Adapt.
	perInterval = capacity / 3
)

// request is a sampled request. Its slices are never modified.
type request struct {
	// first is the lowest key. end is the exclusive upper bound, or nil for a single key.
	first, end []byte
	write      bool
}

// KeySample holds recent requests. The zero value is ready to use, and a nil KeySample ignores
// requests.
type KeySample struct {
	stride atomic.Int64

	mu struct {
		sync.Mutex
		// ring has its oldest request at next once it is full.
		ring  []request
		next  int
		total int64
	}
}

// Add offers a request to the sample.
func (s *KeySample) Add(spans []keyspace.Span, write bool) {
	if s == nil || len(spans) == 0 {
		return
	}
	stride := s.stride.Load()
	if stride == 0 {
		stride = defaultStride
	}
	if rand.Int64N(stride) == 0 {
		s.take(spans, write)
	}
}

func (s *KeySample) take(spans []keyspace.Span, write bool) {
	all := spans[0]
	for _, span := range spans[1:] {
		if bytes.Compare(span.Start, all.Start) < 0 {
			all.Start = span.Start
		}
		if bytes.Compare(span.End, all.End) > 0 {
			all.End = span.End
		}
	}
	r := request{first: prefix(all.Start, maxKeyBytes), write: write}
	if !all.IsKey() {
		r.end = prefix(all.End, maxKeyBytes+1) // the extra byte keeps it above an equal prefix
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.ring) < capacity {
		s.mu.ring = append(s.mu.ring, r)
		return
	}
	s.mu.ring[s.mu.next] = r
	s.mu.next = (s.mu.next + 1) % capacity
}

func prefix(key []byte, n int) []byte { return bytes.Clone(key[:min(len(key), n)]) }

// Adapt sets the sampling rate so that the sample covers the last three intervals between calls.
// total is a cumulative count of the requests.
func (s *KeySample) Adapt(total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.total > 0 {
		s.stride.Store(max((total-s.mu.total)/perInterval, 1))
	}
	s.mu.total = total
}

// within returns the sampled requests that start in a span, oldest first.
func (s *KeySample) within(span keyspace.Span) []request {
	s.mu.Lock()
	all := slices.Concat(s.mu.ring[s.mu.next:], s.mu.ring[:s.mu.next])
	s.mu.Unlock()
	return slices.DeleteFunc(all, func(r request) bool { return !span.Contains(r.first) })
}
