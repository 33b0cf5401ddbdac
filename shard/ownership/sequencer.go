package ownership

import (
	"context"
)

// Grant is a sequencer response.
type Grant struct {
	// First is the first assigned revision. For Current it is the current revision, and no smaller
	// one will be assigned again.
	First int64
	// Stamp is the sequencer's clock and versions at that moment.
	Stamp Stamp
}

// Sequencer hands out revisions and readings of its clock. Package placement
// implements it. Every answer comes from a message that left after the call
// began, so an answer lies between call and return.
type Sequencer interface {
	// Allocate assigns n consecutive revisions, starting at Grant.First. After an error, any
	// revisions that were assigned are never used. auth is the auth version under which the writes
	// were authorized. ErrOldAuth means that it is outdated and nothing was assigned.
	Allocate(ctx context.Context, n int, auth uint64) (Grant, error)
	// Current returns the largest revision that was allotted so far.
	Current(ctx context.Context) (Grant, error)
	// TryCurrent is a non-blocking Current that succeeds only if this process is the serving
	// sequencer.
	TryCurrent() (Grant, bool)
	// Probe returns a reading, or *ownership.ErrNotServing from a sequencer that has claimed and
	// does not serve yet. It serves the wait-out of new owners.
	Probe(ctx context.Context) (Stamp, error)
}
