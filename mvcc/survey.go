package mvcc

import (
	"bytes"
	"context"
	"encoding/binary"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

const (
	// maxSurveyParts limits the number of subranges into which [Snapshot.Survey] initially divides
	// a span for sampling.
	maxSurveyParts = 2048
	// unknownRows and unknownBytes are the minimum sample size for a subrange whose key count is
	// unknown. Survey extrapolates such a sample by its size on disk. Pebble knows sizes only per
	// block, so a small sample would be inaccurate.
	unknownRows, unknownBytes = 8192, 8 * largeValueBlockBytes
	// minLiveSample is the number of live keys that a sample must contain to be extrapolated by key
	// count instead of by size on disk.
	minLiveSample = 16
)

// Surveyed describes one key that Survey sampled. Sizes are those of the uncompressed keys and
// values, as in Child.
type Surveyed struct {
	// Key is encoded, and valid only during the call.
	Key []byte
	// Live is true if the key exists. LiveBytes is the size of its current version.
	Live      bool
	LiveBytes int64
	// Old counts the key's older versions and tombstones. OldBytes is their size.
	Old, OldBytes int64
	// Part is the index of the subrange that the key was sampled from. Survey divides its span into
	// subranges.
	Part int
}

// surveyPart is a subrange of a span that is sampled separately. If known is true, n is its number
// of live keys.
type surveyPart struct {
	span  keyspace.Span
	n     int64
	known bool
}

// Survey samples the keys of a span, including their uncollected history. It calls fn with each
// sampled key and its weight, the number of keys that it represents. rows and size are approximate
// limits on the rows and bytes read. If the span is larger, Survey divides it into parts with
// similar key counts, reads the beginning of each part, and returns false for exact.
func (sn *Snapshot) Survey(ctx context.Context, span keyspace.Span, rows, size int, fn func(s *Surveyed, weight float64)) (exact bool, err error) {
	if sn.err != nil {
		return false, sn.err
	}
	parts, err := sn.splitLargeParts(sn.g.counters.surveyParts(span.Intersect(keyspace.All()), maxSurveyParts))
	if err != nil {
		return false, err
	}
	exact = true
	// Reserve a minimum budget of rows and bytes for each subrange. A subrange may use all of the
	// budget that is not reserved for later subranges.
	rowsEach, sizeEach := min(rows/max(len(parts), 1), 2*bucketMax), size/max(len(parts), 1)/2
	var found []Surveyed
	var keys []byte
	for i, p := range parts {
		behind := len(parts) - i - 1
		rowsHere, sizeHere := max(rows-behind*rowsEach, 1), max(size-behind*sizeEach, 1)
		if !p.known {
			rowsHere, sizeHere = max(rowsHere, unknownRows), max(sizeHere, unknownBytes)
		}
		found, keys = found[:0], keys[:0]
		whole, weight, err := sn.samplePart(ctx, p, rowsHere, sizeHere, func(s Surveyed) {
			keys = append(keys, s.Key...)
			s.Key = keys[len(keys)-len(s.Key):]
			found = append(found, s)
		})
		if err != nil {
			return false, err
		}
		exact = exact && whole
		for j := range found {
			rows -= int(found[j].Old)
			size -= int(found[j].LiveBytes + found[j].OldBytes)
			if found[j].Live {
				rows--
			}
			found[j].Part = i
			fn(&found[j], weight)
		}
	}
	return exact, nil
}

const (
	// Survey samples a span in subranges, and subdivides a subrange that is unusually large on
	// disk. Such a subrange holds data that the counts of live keys do not show, such as deleted
	// keys. Its size must exceed all of these: largePartBytes, largePartFactor times the average
	// size, and 1/moreParts of the total size.
	largePartFactor = 4
	largePartBytes  = 256 << 10
	moreParts       = 128
	// minCutDivisor guarantees that splitLargeParts makes progress: each split must shrink the
	// remaining subrange by at least 1/minCutDivisor of the size limit.
	minCutDivisor = 8
	// maxSearchSteps limits the steps of the binary search in cutAt.
	maxSearchSteps = 48
)

// splitLargeParts subdivides the subranges that are much larger on disk than the others.
func (sn *Snapshot) splitLargeParts(parts []surveyPart) ([]surveyPart, error) {
	sizes, sum := make([]uint64, len(parts)), uint64(0)
	for i, p := range parts {
		var err error
		if sizes[i], err = sn.diskBytes(p.span.Start, p.span.End); err != nil {
			return nil, err
		}
		sum += sizes[i]
	}
	most := max(largePartFactor*sum/uint64(max(len(parts), 1)), largePartBytes, sum/moreParts)
	var even []surveyPart
	for i, p := range parts {
		for sizes[i] > most {
			at, err := sn.cutAt(p.span, most/2)
			if err != nil {
				return nil, err
			}
			if at == nil {
				break
			}
			rest, err := sn.diskBytes(at, p.span.End)
			if err != nil {
				return nil, err
			}
			// Stop subdividing if the cut has barely shrunk the rest of the subrange. Otherwise the
			// loop might never end. This can happen because Pebble estimates sizes per block, so
			// the sizes of two parts need not add up to the whole. For example, a cut next to a key
			// with many versions may not shrink the rest at all.
			if rest+most/minCutDivisor > sizes[i] {
				break
			}
			even = append(even, surveyPart{span: keyspace.Span{Start: p.span.Start, End: at}})
			p, sizes[i] = surveyPart{span: keyspace.Span{Start: at, End: p.span.End}}, rest
		}
		even = append(even, p)
	}
	return even, nil
}

func (sn *Snapshot) diskBytes(start, end []byte) (uint64, error) {
	n, err := sn.g.db.EstimateDiskUsage(appendPrefix(nil, start), appendPrefix(nil, end))
	return n, diskError("estimate size", err)
}

// cutAt returns a key such that about size bytes of span precede it on disk, or nil if it finds
// none. The key need not exist.
func (sn *Snapshot) cutAt(span keyspace.Span, size uint64) (at []byte, err error) {
	low, high := span.Start, span.End
	for range maxSearchSteps {
		middle := between(low, high)
		if middle == nil {
			break
		}
		before, err := sn.diskBytes(span.Start, middle)
		if err != nil {
			return nil, err
		}
		switch {
		case before > 2*size:
			high = middle
		case before < size/2:
			low = middle
		default:
			return middle, nil
		}
	}
	// A single key's versions exceed the requested size. Split just before that key, if any data
	// precedes it.
	if before, err := sn.diskBytes(span.Start, low); err != nil || before == 0 {
		return nil, err
	}
	return low, nil
}

// between returns a key about halfway between two keys, or nil if they are adjacent.
func between(a, b []byte) []byte {
	same := 0
	for same < len(a) && same < len(b) && a[same] == b[same] {
		same++
	}
	var tails [2][8]byte
	copy(tails[0][:], a[same:])
	copy(tails[1][:], b[same:])
	low, high := binary.BigEndian.Uint64(tails[0][:]), binary.BigEndian.Uint64(tails[1][:])
	if high < low+2 {
		return nil
	}
	return binary.BigEndian.AppendUint64(bytes.Clone(a[:same]), low+(high-low)/2)
}

// samplePart samples the first keys of the subrange p. whole is true if it read the entire
// subrange. weight estimates how many times larger the subrange is than the sample.
func (sn *Snapshot) samplePart(ctx context.Context, p surveyPart, rows, size int, fn func(Surveyed)) (whole bool, weight float64, err error) {
	lower, upper := appendPrefix(nil, p.span.Start), appendPrefix(nil, p.span.End)
	it, err := sn.rows(scanOptions(lower, upper))
	if err != nil {
		return false, 0, err
	}
	var one Surveyed
	read, live := 0, int64(0)
	deliver := func() {
		if one.Key != nil {
			fn(one)
		}
	}
	valid := it.First()
	for ; valid && read < rows && size > 0; valid = it.Next() {
		if read++; read%checkEvery == 0 {
			if err = sn.proceed(ctx); err != nil {
				break
			}
		}
		key, mod, ok := decodeVersionKey(it.Key())
		if !ok {
			err = corruptf("row key %x", it.Key())
			break
		}
		value := it.LazyValue()
		size -= len(key) + value.Len()
		newest := one.Key == nil || !bytes.Equal(key, one.Key)
		if newest {
			deliver()
			one = Surveyed{Key: append(one.Key[:0], key...)}
		}
		// For a superseded version in a blob file, use the row's stored length as its size. That
		// overstates the size by a few bytes of metadata, but avoids reading the file. All other
		// versions are decoded and measured exactly.
		took, tombstone := int64(len(key)-1+value.Len()), false
		if newest || !isSeparated(value) {
			row, verr := it.ValueAndErr()
			if err = diskError("read value", verr); err != nil {
				break
			}
			v, ok := decodeVersion(row, mod)
			if !ok {
				err = corruptVersion(key, mod)
				break
			}
			took, tombstone = int64(len(key)-1+len(v.value)), v.tombstone
		}
		if !newest || tombstone {
			one.Old++
			one.OldBytes += took
			continue
		}
		one.Live, one.LiveBytes = true, took
		live++
	}
	if err == nil {
		deliver()
		err = diskError("scan", it.Error())
	}
	if err == nil && valid {
		weight, err = sn.weigh(p, live, lower, it.Key(), upper)
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return !valid, max(weight, 1), err
}

// weigh estimates how many times larger the subrange p is than its sample. It compares the numbers
// of live keys if p's count is known and the sample has enough keys. Otherwise it compares bytes on
// disk.
func (sn *Snapshot) weigh(p surveyPart, live int64, lower, at, upper []byte) (float64, error) {
	if p.known && live >= minLiveSample && p.n >= live {
		return float64(p.n) / float64(live), nil
	}
	read, err := sn.g.db.EstimateDiskUsage(lower, at)
	if err != nil || read == 0 {
		return 1, diskError("estimate size", err)
	}
	all, err := sn.g.db.EstimateDiskUsage(lower, upper)
	return float64(all) / float64(read), diskError("estimate size", err)
}

// surveyParts divides a span into subranges for sampling, each with about the same number of
// counter buckets. The argument most limits the number of subranges.
func (c *counters) surveyParts(span keyspace.Span, most int) []surveyPart {
	if span.Empty() {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	first := c.findLocked(span.Start)
	last := c.findLocked(span.End)
	each := (last-first)/most + 1
	var all []surveyPart
	for i := first; i <= last; i++ {
		whole := c.spanLocked(i)
		part := whole.Intersect(span)
		if part.Empty() {
			continue
		}
		b := &c.mu.buckets[i]
		known := b.known && part.Equal(whole)
		if n := len(all); n > 0 && (i-first)%each != 0 {
			all[n-1].span.End = part.End
			all[n-1].n += b.n
			all[n-1].known = all[n-1].known && known
			continue
		}
		all = append(all, surveyPart{span: part, n: b.n, known: known})
	}
	return all
}
