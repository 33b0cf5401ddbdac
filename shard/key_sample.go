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
	maxSampledRequests = 512
	maxSampledKeyBytes = 2048
	// defaultStride is the number of requests per sampled request, until Adapt is called.
	defaultStride = 64
	// samplesPerInterval is the number of requests to sample between two calls of Adapt.
	samplesPerInterval = maxSampledRequests / 3
)

// sampledRequest holds the keys of one request. Its slices are never modified.
type sampledRequest struct {
	// first is the lowest key. end is the exclusive upper bound, or nil for a single key.
	first, end []byte
	write      bool
}

// keySample holds the keys of a shard's recent requests, and finds the keys at which a split would
// divide the load. It holds at most 512 requests, with two keys of up to 2 KiB each. The zero value
// is ready to use, and a nil keySample ignores requests.
//
// A split key must divide the older and the newer half of the sample alike. That excludes ascending
// keys, whose load would all go to one side. Few requests may cross it, because they would become
// cross-shard requests.
type keySample struct {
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
func (s *keySample) Add(spans []keyspace.Span, write bool) {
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

func (s *keySample) take(spans []keyspace.Span, write bool) {
	all := spans[0]
	for _, span := range spans[1:] {
		if bytes.Compare(span.Start, all.Start) < 0 {
			all.Start = span.Start
		}
		if bytes.Compare(span.End, all.End) > 0 {
			all.End = span.End
		}
	}
	r := sampledRequest{first: clonePrefix(all.Start, maxSampledKeyBytes), write: write}
	if !all.IsKey() {
		r.end = clonePrefix(all.End, maxSampledKeyBytes+1) // the extra byte keeps it above an equal prefix
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.mu.ring) < maxSampledRequests {
		s.mu.ring = append(s.mu.ring, r)
		return
	}
	s.mu.ring[s.mu.next] = r
	s.mu.next = (s.mu.next + 1) % maxSampledRequests
}

func clonePrefix(key []byte, n int) []byte { return bytes.Clone(key[:min(len(key), n)]) }

// Adapt sets the sampling rate so that the sample covers the last three intervals between calls.
// total is a cumulative count of the requests.
func (s *keySample) Adapt(total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.total > 0 {
		s.stride.Store(max((total-s.mu.total)/samplesPerInterval, 1))
	}
	s.mu.total = total
}

// within returns the sampled requests that start in a span, oldest first.
func (s *keySample) within(span keyspace.Span) []sampledRequest {
	s.mu.Lock()
	all := slices.Concat(s.mu.ring[s.mu.next:], s.mu.ring[:s.mu.next])
	s.mu.Unlock()
	return slices.DeleteFunc(all, func(r sampledRequest) bool { return !span.Contains(r.first) })
}

const (
	// minSampledRequests is the smallest sample that allows a conclusion.
	minSampledRequests = 128
	// minBoundaryShare is the least part of the requests on each side of a boundary.
	minBoundaryShare = 0.2
	// maxBoundaryDrift is how much a boundary's share may differ between the halves of the sample.
	maxBoundaryDrift = 0.2
	// maxCrossingWrites and maxCrossingReads limit the share of requests that cross a boundary.
	maxCrossingWrites = 0.003
	maxCrossingReads  = 0.1
	// boundaryResolution is the least difference between the shares of two reported boundaries.
	boundaryResolution = 0.02
)

// The reasons why a sample has no boundary. They complete "splitting would not help, because".
const (
	hotKeyObstacle   = "most of its requests use one key"
	driftObstacle    = "its requests keep moving to new keys, as with ascending keys"
	crossingObstacle = "its transactions or range requests would span both parts"
)

// splitBoundary is a possible split key. Share is the part of the requests below it.
type splitBoundary struct {
	Key   []byte
	Share float64
}

// Boundaries returns the keys that divide a span's requests, in ascending order, or else the reason
// why there are none. Both results are empty if the sample is too small.
func (s *keySample) Boundaries(span keyspace.Span) (found []splitBoundary, obstacle string) {
	requests := s.within(span)
	if len(requests) < minSampledRequests {
		return nil, ""
	}
	n := float64(len(requests))
	order := make([]int, len(requests))
	for i := range order {
		order[i] = i
	}
	slices.SortFunc(order, func(i, j int) int { return bytes.Compare(requests[i].first, requests[j].first) })
	ranges := slices.DeleteFunc(slices.Clone(requests), func(r sampledRequest) bool { return r.end == nil })
	obstacle = hotKeyObstacle
	if len(ranges) > len(requests)/2 {
		obstacle = crossingObstacle
	}
	lead := 0 // older minus newer requests below the key
	for below := 1; below < len(order); below++ {
		lead--
		if order[below-1] < len(order)/2 {
			lead += 2
		}
		b := splitBoundary{requests[order[below]].first, float64(below) / n}
		switch {
		case bytes.Equal(b.Key, requests[order[below-1]].first) || min(b.Share, 1-b.Share) < minBoundaryShare:
		case len(found) > 0 && b.Share-found[len(found)-1].Share < boundaryResolution:
		case math.Abs(float64(lead)) > maxBoundaryDrift*n/2:
			obstacle = driftObstacle
		case crossed(ranges, b.Key, n):
			obstacle = crossingObstacle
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
func (s *keySample) Median(span keyspace.Span) (key []byte) {
	requests := s.within(span)
	if len(requests) < minSampledRequests/2 {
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
