package limit

import (
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// headroom is how much more a member requests than it uses, so that small changes cause no
	// waiting. If clients had to wait, the demand is unknown, and the member multiplies its request
	// by growth until they no longer wait.
	headroom = 1.1
	growth   = 4
	// smooth is the weight of the last measurement in the reported rates.
	smooth = 0.25
	// negligible is the fraction of a limit below which a rate counts as zero.
	negligible = 0.001
)

// measurement is the last measurement of a lane's usage.
type measurement struct {
	// used and refused are the lane's totals at that measurement.
	used, refused uint64
	// usedRate and refusedRate are per second. need is the demand that was reported.
	usedRate, refusedRate, need float64
}

// measure returns the demand per second, and whether the lane has been idle for so long that it
// needs no measurement before the next request.
func (n *lane) measure(now time.Time, past time.Duration) (need float64, rests bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bucket.refill(now)
	p := &n.measurement
	used, refused := float64(n.used-p.used)/past.Seconds(), float64(n.refused-p.refused)/past.Seconds()
	p.used, p.refused = n.used, n.refused
	need = headroom * used
	if n.queued > 0 || refused > 0 {
		need = growth*used + n.queued
	}
	need += max(0, -n.bucket.balance)
	// Demand falls by at most half per measurement, so a briefly idle member keeps part of its
	// share.
	p.need = roundToZero(min(max(need, p.need/2), n.allowed), need, n.allowed)
	p.usedRate = roundToZero(p.usedRate+smooth*(used-p.usedRate), used, n.allowed)
	p.refusedRate = roundToZero(p.refusedRate+smooth*(refused-p.refusedRate), refused, n.allowed)
	return p.need, p.need == 0 && p.usedRate == 0 && p.refusedRate == 0
}

// roundToZero cuts off a decaying rate.
func roundToZero(rate, last, allowed float64) float64 {
	if last == 0 && rate < negligible*allowed {
		return 0
	}
	return rate
}

// use returns the counters.
func (n *lane) use(m kvdpb.LimitUse_Measure) *kvdpb.LimitUse {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &kvdpb.LimitUse{
		Measure: m, Used: n.used, Waited: n.waited, Refused: n.refused,
		UsedPerSecond: n.measurement.usedRate, RefusedPerSecond: n.measurement.refusedRate,
	}
}
