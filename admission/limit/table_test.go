package limit

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// text returns a short random string over three letters, so that many are prefixes of others.
func text(random *rand.Rand) []byte {
	b := make([]byte, random.IntN(6))
	for i := range b {
		b[i] = "ab\xff"[random.IntN(3)]
	}
	return b
}

func TestLimitLookupMatchesLinearSearch(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	for range 100 {
		limits := make([]*kvdpb.Limit, random.IntN(60))
		for i := range limits {
			limits[i] = &kvdpb.Limit{Name: fmt.Sprintf("%03d", i), Prefix: text(random), User: []string{"", "x", "y"}[random.IntN(3)], Writes: 1}
		}
		l := New()
		l.Set(limits, 3)
		for range 50 {
			key, user := text(random), []string{"", "x", "z"}[random.IntN(3)]
			var want, got []string
			for _, one := range limits {
				if bytes.HasPrefix(key, one.Prefix) && (one.User == "" || one.User == user) {
					want = append(want, one.Name)
				}
			}
			for _, one := range l.Payer(func() string { return user }).Charge(nil, key, Amount{1}) {
				got = append(got, one.spec.Name)
			}
			slices.Sort(got)
			require.Equal(t, want, got, "%q by %q", key, user)
		}
	}
}

func BenchmarkEnter(b *testing.B) {
	for _, n := range []int{0, 1, 1000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			l, limits := New(), []*kvdpb.Limit{}
			for i := range n {
				limits = append(limits, &kvdpb.Limit{Name: fmt.Sprint(i), Prefix: fmt.Appendf(nil, "/team-%d/", i), Writes: 1 << 40})
			}
			l.Set(limits, 3)
			ctx, key, nobody := b.Context(), []byte("/team-0/x"), func() string { return "" }
			b.ReportAllocs()
			for b.Loop() {
				if l.None() {
					continue
				}
				if err := l.admit(ctx, l.Payer(nobody).Charge(nil, key, Amount{1, 1, 100}), 100, QueueTimeout); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
