package operations

import (
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// idleAfter is how long a cluster must be idle before the balancer polls the members less often.
// The balancer then polls only once per idleAfter. That delay is acceptable, because the balancer
// acts only on load that has lasted for a while anyway. The required duration is shorter than
// idleAfter.
const idleAfter = time.Minute

// idleBackoff keeps the balancer from polling the members of an idle cluster every few seconds.
type idleBackoff struct {
	view *clusterstate.View
	uses uint64
	// since is the last time that the cluster was active, which means that the field view or uses
	// changed. looked is the last time that the balancer was allowed to poll the members.
	since, looked time.Time
}

// due reports whether to poll the members now. uses is a counter that increases while the sequencer
// serves requests.
func (l *idleBackoff) due(now time.Time, view *clusterstate.View, uses uint64) bool {
	if view != l.view || uses != l.uses {
		l.view, l.uses, l.since = view, uses, now
	}
	if now.Sub(l.since) > idleAfter && now.Sub(l.looked) < idleAfter {
		return false
	}
	l.looked = now
	return true
}

// busyReads is the number of reads per second below which package balance blames no overload on
// them, even with half a CPU.
const busyReads = 100

// Needed reports whether the balancer must run although nothing is written: reads may overload this
// member, or an owner has yet to return to it. A tenant otherwise stops its background loops.
func (b *Balancer) Needed() bool {
	if !b.o.placement.Serving() {
		return false
	}
	var reads int64
	b.o.cfg.Manager.Each(func(r *shard.Replica) bool {
		reads += r.Reads()
		return true
	})
	v := b.o.placement.View()
	set := clusterstate.BalanceSettings(v.Settings)
	return b.reads.busy(time.Now(), reads) ||
		set.OwnersFollow && set.BalanceOwners && slices.ContainsFunc(v.Map.Live(), (*kvdpb.Descriptor).GetPreferredAutomatically)
}

// readMeter holds the last value of a cumulative count of reads.
type readMeter struct {
	sync.Mutex
	at    time.Time
	count int64
}

// busy reports whether there were many reads since the last call.
func (m *readMeter) busy(now time.Time, count int64) bool {
	m.Lock()
	defer m.Unlock()
	busy := float64(count-m.count) >= busyReads*max(now.Sub(m.at).Seconds(), 1)
	m.at, m.count = now, count
	return busy
}
