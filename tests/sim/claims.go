package sim

import (
	"fmt"
	"time"
)

// Claim is one pass/fail check of a simulation result. It holds the measured value, the bound, and
// whether the value is within the bound.
type Claim struct {
	What       string
	Got, Bound string
	Holds      bool
}

func atMost(what string, got, bound float64, format string) Claim {
	return Claim{What: what, Got: fmt.Sprintf(format, got), Bound: "at most " + fmt.Sprintf(format, bound), Holds: got <= bound}
}

func atLeast(what string, got, bound float64, format string) Claim {
	return Claim{What: what, Got: fmt.Sprintf(format, got), Bound: "at least " + fmt.Sprintf(format, bound), Holds: got >= bound}
}

// balanced returns a check that every member's value is within 10% of the mean. The check also
// passes if the members differ by at most unit, the smallest amount that balancing can move.
func balanced(what string, s Spread, unit float64) Claim {
	c := atMost(what+": largest deviation from the mean", 100*s.Off(), 10, "%.1f %%")
	c.Holds = c.Holds || s.Max-s.Min <= unit
	return c
}

// commonClaims returns the checks that apply to every scenario.
func commonClaims(r Result) []Claim {
	refused := 0
	for _, n := range r.Rejections {
		refused += n
	}
	last := r.Last()
	return []Claim{
		atMost("decisions rejected by the placement group", float64(refused), 0, "%.0f"),
		balanced("replicas of a member at the end", last.Replicas, 1),
		atMost("under-replicated shards at the end", float64(last.Under), 0, "%.0f"),
	}
}

// settled returns a check that the scheduler and the balancer made no decision for at least the
// given time at the end of the run.
func settled(r Result, long time.Duration) Claim {
	return atLeast("minutes without a decision at the end", r.Quiet.Minutes(), long.Minutes(), "%.0f")
}

// at returns the first sample at or after t, or the last sample if there is none.
func (r Result) at(t time.Duration) Sample {
	for _, s := range r.Samples {
		if s.At >= t {
			return s
		}
	}
	return r.Last()
}

// never is a time after the end of any run.
const never = 1000 * time.Hour

// WholeAt returns the time of the first sample after t in which no shard is under-replicated.
func (r Result) WholeAt(t time.Duration) time.Duration {
	for _, s := range r.Samples {
		if s.At > t && s.Under == 0 {
			return s.At
		}
	}
	return never
}

// EvenAt returns the earliest time after t from which a per-member quantity stays balanced until
// the end of the run. Balanced means that every member is within 10% of the mean, or that the
// members differ by at most 1. The given function extracts the quantity from a sample.
func (r Result) EvenAt(t time.Duration, of func(Sample) Spread) time.Duration {
	at := never
	for _, s := range r.Samples {
		if s.At <= t {
			continue
		}
		if x := of(s); x.Off() > 0.1 && x.Max-x.Min > 1 {
			at = never
		} else {
			at = min(at, s.At)
		}
	}
	return at
}
