package ownership

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// LeaseDuration is the default and the minimum duration of a read lease, measured on the
// sequencer's clock. With a sequencer of the last release, that is real time, and a shard is
// unavailable for up to this long after its owner is lost.
const LeaseDuration = 400 * time.Millisecond

// LeaseMillis returns the read lease duration, in milliseconds, that a member declares when it
// claims ownership. The duration depends on the member's election timeout. Zero means
// LeaseDuration.
func LeaseMillis(election time.Duration) uint32 {
	d := timeutil.ScaleTimeout(LeaseDuration, election)
	if d == LeaseDuration {
		return 0
	}
	return uint32(d.Milliseconds())
}

// ReadLease is the duration of the read leases of the current epoch.
func (s State) ReadLease() time.Duration { return leaseOf(s.ReadLeaseMillis) }

// PriorLease is the duration of earlier owners' read leases. If MustWait is set, the current owner
// must wait that long before it serves.
func (s State) PriorLease() time.Duration { return leaseOf(s.PriorLeaseMillis) }

func leaseOf(millis uint32) time.Duration {
	return max(LeaseDuration, time.Duration(millis)*time.Millisecond)
}

// Reading is the sequencer's clock reading, together with versions of the cluster state. Every
// sequencer response includes it.
type Reading struct {
	// SeqEpoch is the sequencer's epoch in the placement group.
	SeqEpoch uint64
	// Reading is the time on the sequencer's clock. The clock is logical (see the package
	// comment).
	Reading time.Duration
	// MapVersion is the version of the placement state (descriptors, members).
	MapVersion uint64
	// AuthVersion is the version of users, roles and permissions.
	AuthVersion uint64
	// CompactRevision is the revision below which history is gone.
	CompactRevision int64
}

// ErrNotServing is returned by a sequencer that has claimed ownership of the placement group but
// does not serve yet. A new shard owner that is waiting for earlier read leases to expire passes
// SeqEpoch to WaitOut.NotYetServing.
type ErrNotServing struct{ SeqEpoch uint64 }

func (e *ErrNotServing) Error() string {
	return fmt.Sprintf("sequencer of epoch %d does not serve yet", e.SeqEpoch)
}

// ErrNoSequencer means that no sequencer is known or reachable; a client may try again.
var ErrNoSequencer = errors.New("no sequencer is known: the placement group has no owner in reach")

// Lease is a read lease: a period on the sequencer's clock during which the owner of one epoch may
// serve linearizable reads. The zero value is never valid.
type Lease struct {
	// Epoch is the ownership epoch that the lease belongs to.
	Epoch uint64
	// SeqEpoch and Begin are the sequencer's epoch and clock reading that the owner last saw before
	// it started the ReadIndex for this lease.
	SeqEpoch uint64
	Begin    time.Duration
	// Duration is how long the lease lasts, as the owner declared for its epoch
	// ([State.ReadLease]). Zero means LeaseDuration.
	Duration time.Duration
}

func (l Lease) duration() time.Duration { return max(l.Duration, LeaseDuration) }

// Covers reports whether the lease was valid for the given ownership epoch at the time s on the
// sequencer's clock. To serve a client's read, the caller must follow this order: receive the read,
// get s from the sequencer, and only then load epoch.
func (l Lease) Covers(s Reading, epoch uint64) bool {
	return l.Epoch != 0 && l.Epoch == epoch && l.SeqEpoch == s.SeqEpoch && s.Reading < l.Begin+l.duration()
}

// Aged reports whether the lease should be renewed in the background at the clock reading in s: a
// third of its duration has passed, or the sequencer has changed.
func (l Lease) Aged(s Reading) bool {
	return l.SeqEpoch != s.SeqEpoch || s.Reading >= l.Begin+l.duration()/3
}

// Newer reports whether l extends beyond other. A lease with a higher ownership epoch or sequencer
// epoch is newer, whatever its start time.
func (l Lease) Newer(other Lease) bool {
	if l.Epoch != other.Epoch {
		return l.Epoch > other.Epoch
	}
	if l.SeqEpoch != other.SeqEpoch {
		return l.SeqEpoch > other.SeqEpoch
	}
	return l.Begin > other.Begin
}

// WaitOut tracks a new owner's wait for the read leases of earlier owners to expire. After that
// wait, the owner may log the Serving command. The caller feeds WaitOut with responses from the
// sequencer. Their requests must have been sent after the owner's claim had applied.
type WaitOut struct {
	// lease is the duration of the earlier owners' read leases.
	lease   time.Duration
	base    Reading
	hasBase bool
	// provenEpoch is the highest epoch of a sequencer that has responded "not serving yet" to the
	// new owner. That response proves that the sequencer had not reported any time on its clock
	// when the owner's claim applied. A read lease starts from such a time, so no earlier owner can
	// hold a read lease on that sequencer's clock.
	provenEpoch uint64
	ready       bool
}

// WaitOut starts the new owner's wait for earlier read leases to expire. s must be the state right
// after the owner's claim applied.
func (s State) WaitOut() *WaitOut { return &WaitOut{lease: s.PriorLease(), ready: !s.MustWait} }

// Ready reports whether the owner may log Serving.
func (w *WaitOut) Ready() bool { return w.ready }

// Observe processes a time that the sequencer has reported from its clock. It returns true once the
// read leases of earlier owners have expired. It ignores late responses from earlier sequencer
// epochs.
func (w *WaitOut) Observe(s Reading) bool {
	switch {
	case w.ready:
	case s.SeqEpoch < w.provenEpoch || (w.hasBase && s.SeqEpoch < w.base.SeqEpoch):
	case s.SeqEpoch == w.provenEpoch:
		w.ready = true
	case !w.hasBase:
		// The wait is over if an earlier sequencer has responded "not serving yet" (provenEpoch).
		// The current sequencer has a higher epoch. So it started after that response, and
		// therefore after the owner's claim applied. No earlier owner can hold a read lease on its
		// clock.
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
