package mvcc

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/sstable/block/blockkind"

	"github.com/kvd-io/kvd/internal/monotime"
)

// Which large values a flush compresses
//
// Compressing a value that hardly gets smaller costs more than all else that its flush does. While
// large values come at leisure that is little of a member's time, and all are compressed. In a rush
// only those are that shrink to half, which is also quicker done. The others are written as they
// are, and compressed if they live until a compaction writes them anew. An import is no rush: a
// store that is restored takes no more room than it did.

const (
	// leisureRate is how many bytes of large values a member may be given in a second without being
	// in a rush: compressing them takes a fiftieth of a core.
	leisureRate = 4 << 20
	// leisureAhead is how far they may run ahead of that rate.
	leisureAhead = 2 * time.Second

	// A sample is a block with the beginnings of some values. One is taken for each sampleGap
	// bytes of a rush.
	sampleGap   = 1 << 20
	samplePiece = blockBytes / 4
)

// valuesOnly compresses nothing but values, and seldom tries while they do not get smaller.
var valuesOnly = func() *sstable.CompressionProfile {
	p := *block.NoCompression
	p.ValueBlocks = block.FastestCompression.ValueBlocks
	p.AdaptiveReductionCutoffPercent = p.MinReductionPercent
	return &p
}()

// rush tells whether the stores of a member are given large values faster than leisureRate.
type rush struct {
	// done is when all of them would have come at that rate, as a monotime reading.
	done atomic.Int64
}

// add counts bytes of large values, and tells whether there is a rush. One that is over is
// forgotten after leisureAhead. Of stores that add at the same instant some may not be counted.
func (r *rush) add(now time.Time, bytes int) bool {
	done := max(r.done.Load(), monotime.Of(now)) + int64(bytes)*int64(time.Second)/leisureRate
	r.done.Store(min(done, monotime.Of(now.Add(2*leisureAhead))))
	return done > monotime.Of(now.Add(leisureAhead))
}

// active reports whether there is a rush.
func (r *rush) active(now time.Time) bool { return r.done.Load() > monotime.Of(now.Add(leisureAhead)) }

// packing decides for one store. Who writes the store tells it of the values.
type packing struct {
	// plain: flushes do not compress.
	plain atomic.Bool

	// bytes of large values have come since the last commit.
	bytes   int
	rushing bool
	// skip is how many bytes are to pass before the next sample.
	skip   int
	sample []byte
	// left is the share of its size that compression has left of the last samples.
	left float64
}

// put takes note of a large value.
func (p *packing) put(value []byte) {
	p.bytes += len(value)
	if !p.rushing {
		return
	}
	if p.skip -= len(value); p.skip > 0 {
		return
	}
	if p.sample = append(p.sample, value[:min(len(value), samplePiece)]...); len(p.sample) < blockBytes {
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

// commit decides anew, if large values have come or there was a rush.
func (p *packing) commit(r *rush, now time.Time) {
	if p.bytes == 0 && !p.rushing {
		return
	}
	p.rushing, p.bytes = r.add(now, p.bytes), 0
	p.plain.Store(p.rushing && p.left > 0.5)
}

// profile is how level 0 is compressed now.
func (p *packing) profile() *sstable.CompressionProfile {
	if p.plain.Load() {
		return block.NoCompression
	}
	return valuesOnly
}
