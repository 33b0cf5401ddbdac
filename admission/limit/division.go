package limit

import (
	"maps"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// forgetAfter is how long a member's demand is kept without a new report.
const forgetAfter = 2 * time.Second

// Division divides each cluster-wide rate limit among the members, according to their reported
// demand. It is not safe for concurrent use.
type Division struct {
	// claims holds the reported demands, by limit name and then by member ID.
	claims map[string]map[uint64]claim
	swept  time.Time
}

type claim struct {
	needs Amount
	at    time.Time
}

// Share records a member's demand for a limit, and returns the member's new share.
func (d *Division) Share(now time.Time, member uint64, l *kvdpb.Limit, needs Amount) (share Amount) {
	d.sweep(now)
	claims := d.claims[l.Name]
	if claims == nil {
		claims = map[uint64]claim{}
		d.claims[l.Name] = claims
	}
	claims[member] = claim{needs, now}
	for m, whole := range allowed(l) {
		all := []float64{needs[m]}
		for other, c := range claims {
			if other != member {
				all = append(all, c.needs[m])
			}
		}
		share[m] = Divide(whole, all)[0]
	}
	return share
}

// sweep drops members that have stopped reporting, and unused limits.
func (d *Division) sweep(now time.Time) {
	if d.claims == nil {
		d.claims = map[string]map[uint64]claim{}
	}
	if now.Sub(d.swept) < forgetAfter/4 {
		return
	}
	d.swept = now
	maps.DeleteFunc(d.claims, func(_ string, claims map[uint64]claim) bool {
		maps.DeleteFunc(claims, func(_ uint64, c claim) bool { return now.Sub(c.at) > forgetAfter })
		return len(claims) == 0
	})
}

// Divide divides an amount among the given demands with max-min fairness. Any remainder is
// distributed equally, so that a member can use slightly more than its demand without asking the
// sequencer first.
func Divide(amount float64, needs []float64) (shares []float64) {
	// Serve the smallest demands first. Each demand gets at most an equal part of what is left.
	// That part never shrinks, so its last value caps all demands.
	var part float64
	for served, need := range slices.Sorted(slices.Values(needs)) {
		part = amount / float64(len(needs)-served)
		amount -= min(max(need, 0), part)
	}
	shares = make([]float64, len(needs))
	for i, need := range needs {
		shares[i] = min(max(need, 0), part) + amount/float64(len(needs))
	}
	return shares
}
