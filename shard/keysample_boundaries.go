package shard

import (
	"bytes"
	"math"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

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
	ranges := slices.DeleteFunc(slices.Clone(requests), func(r request) bool { return r.end == nil })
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
func crossed(ranges []request, key []byte, n float64) bool {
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
	slices.SortFunc(requests, func(x, y request) int { return bytes.Compare(x.first, y.first) })
	most := (len(requests) - 1) / 4
	for i := 1; i < len(requests); i++ {
		if smaller := min(i, len(requests)-i); smaller > most && !bytes.Equal(requests[i].first, requests[i-1].first) {
			key, most = requests[i].first, smaller
		}
	}
	return key
}
