package limit

import (
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// headroom and growth determine the rate that a member asks the sequencer for. Normally, it
	// asks for its measured usage times headroom, so that small fluctuations cause no waiting. If
	// clients had to wait, their real demand is unknown, so the member asks for its usage times
	// growth until they no longer wait.
	headroom = 1.1
	growth   = 4
	// smooth is the weight of the newest measurement in the moving averages of the reported rates.
	smooth = 0.25
	// negligible is the fraction of a limit below which a rate counts as zero.
	negligible = 0.001
)

// measurement holds the most recently measured usage of one token bucket (lane) of a rate limit.
type measurement struct {
	// used and refused are the values of the lane's counters when the measurement was taken: the
	// total tokens used, and the total requests rejected.
	used, refused uint64
	// usedRate and refusedRate are moving averages per second. need is the demand per second that
	// was reported to the sequencer.
	usedRate, refusedRate, need float64
}

// measure returns how many tokens per second this member's clients need from this bucket. The
// parameter past is the time since the previous measurement. The result rests is true if the bucket
// has been unused for so long that measuring can pause until the next request.
func (n *lane) measure(now time.Time, past time.Duration) (need float64, rests bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refill(now)
	p := &n.measurement
	used, refused := float64(n.used-p.used)/past.Seconds(), float64(n.refused-p.refused)/past.Seconds()
	p.used, p.refused = n.used, n.refused
	need = headroom * used
	if n.queued > 0 || refused > 0 {
		need = growth*used + n.queued
	}
	need += max(0, -n.balance)
	// Let the demand that is reported to the sequencer fall by at most half per measurement.
	// Otherwise a briefly idle member would lose its whole share of the cluster-wide rate limit.
	p.need = roundToZero(min(max(need, p.need/2), n.allowed), need, n.allowed)
	p.usedRate = roundToZero(p.usedRate+smooth*(used-p.usedRate), used, n.allowed)
	p.refusedRate = roundToZero(p.refusedRate+smooth*(refused-p.refusedRate), refused, n.allowed)
	return p.need, p.need == 0 && p.usedRate == 0 && p.refusedRate == 0
}

// roundToZero returns 0 if a moving average (rate) has become negligible compared with the allowed
// rate, and the last measurement was zero. Otherwise it returns the average unchanged.
func roundToZero(rate, last, allowed float64) float64 {
	if last == 0 && rate < negligible*allowed {
		return 0
	}
	return rate
}

func (n *lane) use() *kvdpb.LimitUse {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &kvdpb.LimitUse{
		Measure: n.unit, Used: n.used, Waited: n.waited, Refused: n.refused,
		UsedPerSecond: n.measurement.usedRate, RefusedPerSecond: n.measurement.refusedRate,
	}
}
