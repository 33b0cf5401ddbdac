package shard

import (
	"bytes"
	"math"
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

// sampledRequest holds the keys of one request. Its slices are never modified.
type sampledRequest struct {
	// first is the lowest key. end is the exclusive upper bound, or nil for a single key.
	first, end []byte
	write      bool
}

// KeySample holds the keys of a shard's recent requests, and finds the keys at which a split would
// divide the load. It holds at most 512 requests, with two keys of up to 2 KiB each. The zero value
// is ready to use, and a nil KeySample ignores requests.
//
// A split key must divide the older and the newer half of the sample alike. That excludes ascending
// keys, whose load would all go to one side. Few requests may cross it, because they would become
// cross-shard requests.
type KeySample struct {
	stride atomic.Int64

	mu struct {
		sync.Mutex
		// ring has its oldest request at next once it is full.
		ring  []sampledRequest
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
	r := sampledRequest{first: prefix(all.Start, maxKeyBytes), write: write}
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
func (s *KeySample) within(span keyspace.Span) []sampledRequest {
	s.mu.Lock()
	all := slices.Concat(s.mu.ring[s.mu.next:], s.mu.ring[:s.mu.next])
	s.mu.Unlock()
	return slices.DeleteFunc(all, func(r sampledRequest) bool { return !span.Contains(r.first) })
}

const (
	// minRequests is the smallest sample that allows a conclusion.
	minRequests = 128
	// minShare is the least part of the requests on each side of a boundary.
	minShare = 0.2
	// maxDrift is how much a boundary's share may differ between the halves of the sample.
	maxDrift = 0.2
	// maxCrossingWrites and maxCrossingReads limit the share of requests that cross a boundary.
	maxCrossingWrites = 0.003
	maxCrossingReads  = 0.1
	// resolution is the least difference between the shares of two reported boundaries.
	resolution = 0.02
)

// The reasons why a sample has no boundary. They complete "splitting would not help, because".
const (
	hotKey   = "most of its requests use one key"
	drifting = "its requests keep moving to new keys, as with ascending keys"
	crossing = "its transactions or range requests would span both parts"
)

// SplitBoundary is a possible split key. Share is the part of the requests below it.
type SplitBoundary struct {
	Key   []byte
	Share float64
}

// Boundaries returns the keys that divide a span's requests, in ascending order, or else the reason
// why there are none. Both results are empty if the sample is too small.
func (s *KeySample) Boundaries(span keyspace.Span) (found []SplitBoundary, obstacle string) {
	requests := s.within(span)
	if len(requests) < minRequests {
		return nil, ""
	}
	n := float64(len(requests))
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(i, j int) int { return bytes.Compare(requests[i].first, requests[j].first) })
	ranges := slices.DeleteFunc(slices.Clone(requests), func(r sampledRequest) bool { return r.end == nil })
	obstacle = hotKey
	if len(ranges) > len(requests)/2 {
		obstacle = crossing
	}
	lead := 0 // older minus newer requests below the key
	for below := 1; below < len(order); below++ {
		lead--
		if order[below-1] < len(order)/2 {
			lead += 2
		}
		b := SplitBoundary{requests[order[below]].first, float64(below) / n}
		switch {
		case bytes.Equal(b.Key, requests[order[below-1]].first) || min(b.Share, 1-b.Share) < minShare:
		case len(found) > 0 && b.Share-found[len(found)-1].Share < resolution:
		case math.Abs(float64(lead)) > maxDrift*n/2:
			obstacle = drifting
		case crossed(ranges, b.Key, n):
			obstacle = crossing
		default:
			found = append(found, b)
		}
	}
	if len(found) > 0 {
		return found, ""
	}
	return nil, obstacle
}

// crossed reports whether too many of n requests have keys on both sides of a key.
func crossed(ranges []sampledRequest, key []byte, n float64) bool {
	var reads, writes float64
	for _, r := range ranges {
		switch {
		case bytes.Compare(r.first, key) >= 0 || bytes.Compare(key, r.end) >= 0:
		case r.write:
			writes++
		default:
			reads++
		}
	}
	return writes > maxCrossingWrites*n || reads > maxCrossingReads*n
}

// Median returns the key that comes closest to halving a span's requests. It returns nil if there
// are too few, or if one side would have less than a quarter of them.
func (s *KeySample) Median(span keyspace.Span) (key []byte) {
	requests := s.within(span)
	if len(requests) < minRequests/2 {
		return nil
	}
	slices.SortFunc(requests, func(x, y sampledRequest) int { return bytes.Compare(x.first, y.first) })
	most := (len(requests) - 1) / 4
	for i := 1; i < len(requests); i++ {
		if smaller := min(i, len(requests)-i); smaller > most && !bytes.Equal(requests[i].first, requests[i-1].first) {
			key, most = requests[i].first, smaller
		}
	}
	return key
}
