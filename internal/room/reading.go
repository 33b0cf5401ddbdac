package room

import "context"

// Step is how much of a response is read between two reservations. Smaller responses are not
// counted.
const Step = 64 << 10

// Reading counts what is read of a response and reserves memory for it.
type Reading struct {
	taker      Taker
	asked, new Size
}

// Read begins to read a response, or a part of one, for the Taker of ctx.
func Read(ctx context.Context) Reading { return Reading{taker: Of(ctx)} }

// Add counts a key with its value, in a range response. An error ends the reading.
func (r *Reading) Add(key, value int) error {
	if r.taker == nil {
		return nil
	}
	r.new.Add(key, value)
	return r.report()
}

// Skip counts a key that was read but is not part of the response. An error ends the reading.
func (r *Reading) Skip(key, value int) error {
	if r.taker == nil {
		return nil
	}
	r.new.Skipped += int64(key + value + perValue)
	return r.report()
}

// report passes the unreported size to the Taker once it reaches Step.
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

// AddCopied is Add for any other response, whose encoding copies large values too.
func (r *Reading) AddCopied(key, value int) error {
	if value >= Shared {
		r.new.Kept += int64(key + value)
	}
	return r.Add(key, value)
}

// GiveUp reports that what was read has been discarded.
func (r *Reading) GiveUp() {
	if r.asked != (Size{}) {
		// Giving memory back cannot fail in a way that matters.
		_ = r.taker.Take(r.asked.Less())
		r.asked = Size{}
	}
}
