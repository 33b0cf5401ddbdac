package ownership

import (
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// Horizon is the newest sequencer epoch that an owner has heard of. It decides whether the owner
// may use a confirmation that a request got on arrival (see the package comment).
type Horizon struct {
	// state is twice the epoch, plus one once Answered has been called for that epoch.
	state atomic.Uint64
}

// Heard must be called before the owner reads at a revision of the given sequencer epoch.
func (h *Horizon) Heard(epoch uint64) { syncutil.RaiseAtomic(&h.state, epoch<<1) }

// Answered must be called before the owner uses a response whose request began while it was
// serving. No earlier owner can have used revisions of a later epoch than such a response has.
func (h *Horizon) Answered(epoch uint64) { syncutil.RaiseAtomic(&h.state, epoch<<1|1) }

// Epoch returns the only epoch whose confirmations the owner may use, or zero if there is none.
func (h *Horizon) Epoch() uint64 {
	if state := h.state.Load(); state&1 != 0 {
		return state >> 1
	}
	return 0
}

// Admits reports whether the owner may use a confirmation in the given epoch. Call it after the
// request has its latches, if it takes any.
func (h *Horizon) Admits(epoch uint64) bool { return epoch != 0 && epoch == h.Epoch() }
