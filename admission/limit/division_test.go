package limit

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// divideNaively is a naive reference for Divide. It gives small increments to the unsatisfied
// member with the smallest share, and splits any remainder equally.
func divideNaively(amount float64, needs []float64) []float64 {
	const drop = 0.01
	shares := make([]float64, len(needs))
	for ; amount > 0; amount -= drop {
		least := -1
		for i := range shares {
			if shares[i] < needs[i] && (least < 0 || shares[i] < shares[least]) {
				least = i
			}
		}
		if least < 0 {
			break
		}
		shares[least] += drop
	}
	for i := range shares {
		shares[i] += amount / float64(len(shares))
	}
	return shares
}

func TestDivideMatchesNaiveMaxMinFairness(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		needs := make([]float64, 1+random.IntN(6))
		for i := range needs {
			needs[i] = float64(random.IntN(50)) * float64(random.IntN(3))
		}
		amount := float64(1 + random.IntN(100))
		shares, sum := Divide(amount, needs), 0.0
		for _, s := range shares {
			sum += s
		}
		require.InDelta(t, amount, sum, 1e-6)
		require.InDeltaSlice(t, divideNaively(amount, needs), shares, 0.05, "%v among %v", amount, needs)
	}
}

func TestMemberThatStopsReportingLosesItsPartOfARateLimit(t *testing.T) {
	var d Division
	now := time.Unix(1000, 0)
	l := &kvdpb.Limit{Name: "a", Writes: 90}
	much := Amount{0, 1000, 0}
	require.Equal(t, Amount{0, 90, 0}, d.Share(now, 1, l, much), "alone")
	require.Equal(t, Amount{0, 45, 0}, d.Share(now, 2, l, much))
	require.Equal(t, Amount{0, 30, 0}, d.Share(now, 3, l, much))
	require.Equal(t, Amount{0, 10, 0}, d.Share(now, 3, l, Amount{0, 10, 0}), "it needs no more")
	now = now.Add(forgetAfter / 2)
	require.Equal(t, Amount{0, 40, 0}, d.Share(now, 1, l, much))
	now = now.Add(forgetAfter * 3 / 4)
	require.Equal(t, Amount{0, 90, 0}, d.Share(now, 1, l, much), "the others have fallen silent")
	now = now.Add(2 * forgetAfter)
	d.Share(now, 1, &kvdpb.Limit{Name: "b", Bytes: 1}, much)
	require.Len(t, d.claims, 1, "nobody uses the other limit any more")
}
