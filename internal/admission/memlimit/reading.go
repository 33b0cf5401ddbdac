package memlimit

import "context"

// Step is the granularity, in bytes, in which a response reserves memory while its keys are read. A
// smaller response reserves no memory.
const Step = 64 << 10

// Reading counts the keys and values that are read for a response, and reserves memory for them.
type Reading struct {
	// taken counts the data for which memory is reserved, and new the data that was read since.
	taken temporary
	new   Size
}

// Read returns a Reading, which reserves memory for the keys and values of a response, or of a part
// of one. The memory comes from the Taker stored in ctx.
func Read(ctx context.Context) Reading { return Reading{taken: temporary{parent: Of(ctx)}} }

// Add counts a key and a value of the given lengths toward a range response. If it returns an
// error, the caller must stop reading.
func (r *Reading) Add(key, value int) error {
	n := int64(key + value)
	r.new.Sent += n
	r.new.Kept += n + perValue
	if value < Shared {
		r.new.Kept += n
	}
	return r.report()
}

// Skip counts a key that was read but is not part of the response. If it returns an error, the
// caller must stop reading.
func (r *Reading) Skip(key, value int) error {
	r.new.Skipped += int64(key + value + perValue)
	return r.report()
}

// report reserves memory for the data that was read since the last reservation, once that data
// amounts to Step bytes.
func (r *Reading) report() error {
	if r.taken.parent == nil || r.new.Kept+r.new.Skipped < Step {
		return nil
	}
	more := r.new
	r.new = Size{}
	return r.taken.Take(more)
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
func (r *Reading) GiveUp() { r.taken.discard() }
