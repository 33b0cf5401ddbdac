package room

import "context"

// Step is the granularity, in bytes, in which a response reserves memory while its keys are read. A
// smaller response reserves no memory.
const Step = 64 << 10

// Reading counts the keys and values that are read for a response, and reserves memory for them.
type Reading struct {
	taker      Taker
	asked, new Size
}

// Read returns a Reading, which reserves memory for the keys and values of a response, or of a part
// of one. The memory comes from the Taker stored in ctx.
func Read(ctx context.Context) Reading { return Reading{taker: Of(ctx)} }

// Add counts a key and a value of the given lengths toward a range response. If it returns an
// error, the caller must stop reading.
func (r *Reading) Add(key, value int) error {
	if r.taker == nil {
		return nil
	}
	r.new.Add(key, value)
	return r.report()
}

// Skip counts a key that was read but is not part of the response. If it returns an error, the
// caller must stop reading.
func (r *Reading) Skip(key, value int) error {
	if r.taker == nil {
		return nil
	}
	r.new.Skipped += int64(key + value + perValue)
	return r.report()
}

// report reserves memory for the data that was read since the last reservation, once that data
// amounts to Step bytes.
func (r *Reading) report() error {
	if r.new.Kept+r.new.Skipped < Step {
		return nil
	}
	more := r.new
	r.asked.Sent += more.Sent
	r.asked.Kept += more.Kept
	r.new = Size{}
	return r.taker.Take(more)
}

// AddCopied is like Add, for responses other than range responses. A range response references
// large values when it is encoded, but other responses copy them. So AddCopied counts the memory of
// a large value twice.
func (r *Reading) AddCopied(key, value int) error {
	if value >= Shared {
		r.new.Kept += int64(key + value)
	}
	return r.Add(key, value)
}

// GiveUp releases the reserved memory. Call it after discarding the data that was read.
func (r *Reading) GiveUp() {
	if r.asked != (Size{}) {
		// Ignore the error: a negative size only releases memory.
		_ = r.taker.Take(r.asked.Less())
		r.asked = Size{}
	}
}
