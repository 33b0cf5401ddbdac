package lease

import (
	"math/bits"
	"sync/atomic"
)

// ttlBuckets is the number of buckets of the TTL histogram. As in etcd, their bounds are powers of
// two, starting at 1 second.
const ttlBuckets = 24

// counters holds this member's lease metrics.
type counters struct {
	granted, renewed, revoked, expired atomic.Uint64
	ttlSum                             atomic.Int64
	// ttl is a histogram of granted TTLs by powers of two. The last bucket is the overflow.
	ttl [ttlBuckets + 1]atomic.Uint64
}

// observe counts a granted TTL, in seconds.
func (c *counters) observe(ttl int64) {
	c.ttlSum.Add(ttl)
	bucket := 0
	if ttl > 1 {
		bucket = min(bits.Len64(uint64(ttl-1)), ttlBuckets)
	}
	c.ttl[bucket].Add(1)
}

// Stats counts operations since the member started. Granted, Renewed and Revoked count its clients'
// requests, and Expired the leases that expired on its shards.
type Stats struct {
	Granted, Renewed, Revoked, Expired uint64
	// TTLSum is the sum of the granted TTLs in seconds. TTL is their cumulative histogram, with the
	// bounds 1, 2, 4 … 2^23 seconds and infinity.
	TTLSum int64
	TTL    []uint64
}

// Stats returns the member's counts.
func (m *Manager) Stats() Stats {
	c := &m.stats
	s := Stats{
		Granted: c.granted.Load(), Renewed: c.renewed.Load(), Revoked: c.revoked.Load(), Expired: c.expired.Load(),
		TTLSum: c.ttlSum.Load(), TTL: make([]uint64, len(c.ttl)),
	}
	sum := uint64(0)
	for i := range s.TTL {
		sum += c.ttl[i].Load()
		s.TTL[i] = sum
	}
	return s
}
