package placement

import (
	"time"

	"github.com/kvd-io/kvd/placement/sequencer"
)

// renewAheadPeriod is how long after a write the sequencer keeps its lease valid.
const renewAheadPeriod = 10 * time.Second

// aheadRenewals decides whether the sequencer renews its lease although no request needs it yet.
//
// A write cannot be replicated before it has a revision, so an expired lease costs it one round
// trip more than in etcd. Reads do not count as activity: they take that round trip in etcd too,
// and health checks would keep an idle cluster awake. A renewal writes nothing to disk, and its
// timing does not affect safety.
//
// Only the goroutine of runRenewal uses this type.
type aheadRenewals struct {
	seq *sequencer.Sequencer
	// slots is Config.RenewalSlots, and holding is set while one of them is taken.
	slots   chan struct{}
	holding bool
	// revision is the newest assigned revision that due has seen, and until is when the renewals
	// end unless another one is assigned.
	revision int64
	until    time.Time
}

// due reports whether to renew the lease now.
func (a *aheadRenewals) due() bool {
	revision, serving := a.seq.Newest()
	if serving && revision > max(a.revision, a.seq.Inherited()) {
		a.revision, a.until = revision, time.Now().Add(renewAheadPeriod)
	}
	if !serving || !time.Now().Before(a.until) {
		a.release()
		return false
	}
	if a.slots != nil && !a.holding {
		select {
		case a.slots <- struct{}{}:
			a.holding = true
		default:
			return false
		}
	}
	return true
}

func (a *aheadRenewals) release() {
	if a.holding {
		<-a.slots
		a.holding = false
	}
}
