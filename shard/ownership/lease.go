package ownership

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/timeouts"
	"github.com/kvd-io/kvd/version"
)

// LeaseDuration is the default and the minimum duration of a read lease on the sequencer's clock.
// It bounds the pause after the loss of an owner (below etcd's election timeout of 1 s) and must
// be several times the renewal interval so that the lease of a busy owner never lapses.
const LeaseDuration = 400 * time.Millisecond

// LeaseMillis returns the lease duration that a member with the given election timeout declares in
// its claims at a level. Zero means LeaseDuration.
func LeaseMillis(election time.Duration, level version.Level) uint32 {
	d := timeouts.Scale(LeaseDuration, election)
	if level < version.Level5 || d == LeaseDuration {
		return 0
	}
	return uint32(d.Milliseconds())
}

// ReadLease is the duration of the read leases of the current epoch.
func (s State) ReadLease() time.Duration { return leaseOf(s.ReadLeaseMillis) }

// PriorLease is the duration of the leases that the current owner must wait out if MustWait is set.
func (s State) PriorLease() time.Duration { return leaseOf(s.PriorLeaseMillis) }

func leaseOf(millis uint32) time.Duration {
	return max(LeaseDuration, time.Duration(millis)*time.Millisecond)
}

// Stamp is part of every sequencer response.
type Stamp struct {
	// SeqEpoch is the sequencer's epoch in the placement group.
	SeqEpoch uint64
	// Reading is the sequencer's clock, taken while it was inside its own lease.
	Reading time.Duration
	// MapVersion is the version of the placement state (descriptors, members).
	MapVersion uint64
	// AuthVersion is the version of users, roles and permissions.
	AuthVersion uint64
	// CompactRevision is the revision below which history is gone.
	CompactRevision int64
}

// ErrNotServing is returned by a sequencer that has claimed but does not serve yet. Waiting owners
// use its epoch (WaitOut.NotYetServing).
type ErrNotServing struct{ SeqEpoch uint64 }

func (e *ErrNotServing) Error() string {
	return fmt.Sprintf("sequencer of epoch %d does not serve yet", e.SeqEpoch)
}

// ErrNoSequencer means that no sequencer is known or reachable; a client may try again.
var ErrNoSequencer = errors.New("no sequencer is known: the placement group has no owner in reach")

// Lease covers linearizable reads of one ownership. The zero value covers nothing.
type Lease struct {
	// Epoch is the ownership that the lease belongs to.
	Epoch uint64
	// SeqEpoch and Begin are the last sequencer reading that was seen before the
	// ReadIndex began.
	SeqEpoch uint64
	Begin    time.Duration
	// Duration is State.ReadLease of the ownership. Zero means LeaseDuration.
	Duration time.Duration
}

func (l Lease) duration() time.Duration { return max(l.Duration, LeaseDuration) }

// Covers reports whether the lease was valid for the given ownership epoch at the clock reading in
// s. The caller must have requested s after the read arrived, and must read epoch after s arrived.
func (l Lease) Covers(s Stamp, epoch uint64) bool {
	return l.Epoch != 0 && l.Epoch == epoch && l.SeqEpoch == s.SeqEpoch && s.Reading < l.Begin+l.duration()
}

// Aged reports whether the lease is old enough at s to be renewed in the background.
func (l Lease) Aged(s Stamp) bool {
	return l.SeqEpoch != s.SeqEpoch || s.Reading >= l.Begin+l.duration()/3
}

// Newer reports whether l extends beyond other. Leases of a higher ownership or sequencer epoch are
// newer whatever their readings.
func (l Lease) Newer(other Lease) bool {
	if l.Epoch != other.Epoch {
		return l.Epoch > other.Epoch
	}
	if l.SeqEpoch != other.SeqEpoch {
		return l.SeqEpoch > other.SeqEpoch
	}
	return l.Begin > other.Begin
}

// WaitOut decides when a new owner may log Serving. It is fed only with answers
// to messages that were sent after the owner's claim had applied.
type WaitOut struct {
	// lease is the duration of the leases that are waited out.
	lease   time.Duration
	base    Stamp
	hasBase bool
	// provenEpoch is a sequencer epoch whose first reading is known to come
	// after the claim applied, because it said "not yet serving".
	provenEpoch uint64
	ready       bool
}

// NewWaitOut begins a wait for leases of the default duration. Owners use State.WaitOut.
func NewWaitOut(mustWait bool) *WaitOut { return State{MustWait: mustWait}.WaitOut() }

// WaitOut begins the wait of the claim that produced this state.
func (s State) WaitOut() *WaitOut { return &WaitOut{lease: s.PriorLease(), ready: !s.MustWait} }

// Ready reports whether the owner may log Serving.
func (w *WaitOut) Ready() bool { return w.ready }

// Answer processes a reading and returns Ready. It ignores late readings from lower sequencer
// epochs.
func (w *WaitOut) Answer(s Stamp) bool {
	switch {
	case w.ready:
	case s.SeqEpoch < w.provenEpoch || (w.hasBase && s.SeqEpoch < w.base.SeqEpoch):
	case s.SeqEpoch == w.provenEpoch:
		w.ready = true
	case !w.hasBase:
		// An epoch above provenEpoch became sequencer after provenEpoch said
		// "not yet serving", hence after the claim applied.
		if w.provenEpoch != 0 {
			w.ready = true
			break
		}
		w.base, w.hasBase = s, true
	case s.SeqEpoch > w.base.SeqEpoch:
		w.ready = true
	case s.Reading >= w.base.Reading+max(w.lease, LeaseDuration):
		w.ready = true
	}
	return w.ready
}

// NotYetServing processes the response of a sequencer that does not serve yet.
func (w *WaitOut) NotYetServing(seqEpoch uint64) {
	if seqEpoch > w.provenEpoch {
		w.provenEpoch = seqEpoch
	}
}
