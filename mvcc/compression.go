package mvcc

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// Compression of large values during flushes
//
// Compressing a value that barely shrinks costs more than all the rest of its flush. At a low write
// rate that cost is negligible, so all values are compressed. At a high rate, a store
// compresses only if sampled values shrink to half their size or less. Such values also compress
// faster. Other values are stored uncompressed until a compaction rewrites them. Imports always
// compress, so that a restored store is no larger than the original.

const (
	// compressAllRate is the member's write rate of large values, in bytes per second, up to which
	// all values are compressed. Compression at this rate takes 2% of a core.
	compressAllRate = 4 << 20
	// burstAllowance is the largest burst of writes that does not yet count as a high write rate.
	// It is given as a duration: the burst is the number of bytes written in that time at
	// compressAllRate. This is the capacity of the leaky bucket in writeRate.
	burstAllowance = 2 * time.Second

	// To estimate how well values compress, the store compresses a sample: one block of consecutive
	// values. At a high write rate, a sample is taken every sampleGap bytes.
	sampleGap = 64 * largeValueBlockBytes
)

// valuesOnly is a Pebble compression profile that compresses only the blocks that hold values. It
// is adaptive: Pebble tries compression less often while the values do not shrink.
var valuesOnly = func() *sstable.CompressionProfile {
	p := *block.NoCompression
	p.ValueBlocks = block.FastestCompression.ValueBlocks
	p.AdaptiveReductionCutoffPercent = p.MinReductionPercent
	return &p
}()

// writeRate detects whether a member's stores together receive large values faster than
// compressAllRate. It is a leaky bucket.
type writeRate struct {
	// done is the time at which the leaky bucket will be empty, on the monotonic clock of
	// timeutil.MonoNow.
	done atomic.Int64
}

// add records that the given number of bytes of large values were written, and reports whether the
// write rate exceeds compressAllRate. The rate stops counting as exceeded at most burstAllowance
// after the writes stop. Concurrent calls may lose an update, which is acceptable for an estimate.
func (r *writeRate) add(now time.Time, bytes int) bool {
	done := max(r.done.Load(), timeutil.MonoOf(now)) + int64(bytes)*int64(time.Second)/compressAllRate
	r.done.Store(min(done, timeutil.MonoOf(now.Add(2*burstAllowance))))
	return done > timeutil.MonoOf(now.Add(burstAllowance))
}

// active reports whether the write rate is above compressAllRate.
func (r *writeRate) active(now time.Time) bool {
	return r.done.Load() > timeutil.MonoOf(now.Add(burstAllowance))
}

// valueCompression decides whether one store's flushes compress large values. Only the store's
// writer goroutine calls put and commit.
type valueCompression struct {
	// plain is true while flushes skip compression.
	plain atomic.Bool

	// bytes is the size of the large values written since the last commit.
	bytes    int
	highRate bool
	// skip is the number of bytes to skip before the next sample.
	skip   int
	sample []byte
	// left is a moving average of the samples' compressed size divided by their original size.
	left float64
}

// put records that a large value was written. At a high write rate, it also samples some of the
// values, to estimate how well they compress.
func (p *valueCompression) put(value []byte) {
	p.bytes += len(value)
	if !p.highRate {
		return
	}
	if p.skip -= len(value); p.skip > 0 {
		return
	}
	if len(value) >= largeValueBlockBytes {
		// Such a value has a block to itself, so it gains nothing from resembling other values.
		p.sample, value = nil, value[:largeValueBlockBytes]
	}
	if p.sample = append(p.sample, value...); len(p.sample) < largeValueBlockBytes {
		return
	}
	c := block.MakeCompressor(block.FastestCompression)
	defer c.Close()
	_, packed := c.Compress(nil, p.sample, blockkind.BlobValue)
	left := float64(len(packed)) / float64(len(p.sample))
	if p.left > 0 {
		left = (p.left + left) / 2
	}
	p.left, p.sample, p.skip = left, nil, sampleGap
}

// commit is called at the end of a batch, and decides whether flushes compress large values.
// Compression is turned off while the write rate is high and sampled values do not shrink to half
// their size.
func (p *valueCompression) commit(r *writeRate, now time.Time) {
	if p.bytes == 0 && !p.highRate {
		return
	}
	p.highRate, p.bytes = r.add(now, p.bytes), 0
	p.plain.Store(p.highRate && p.left > 0.5)
}

// flushCompression returns the current compression profile for level 0. Medium values in blob files
// are always compressed, because they would otherwise take more disk space than in tables.
func (s *Store) flushCompression() *sstable.CompressionProfile {
	if s.medium.separated.Load() {
		return valuesOnly
	}
	return s.valueCompression.profile()
}

// profile returns the compression profile that suits the large values.
func (p *valueCompression) profile() *sstable.CompressionProfile {
	if p.plain.Load() {
		return block.NoCompression
	}
	return valuesOnly
}
