package shard

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/admission/pressure"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/keysample"
)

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
	writeSample keysample.Sample
	sample      atomic.Pointer[keysample.Sample]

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
