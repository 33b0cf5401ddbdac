package mvcc

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

// BenchmarkCollect measures garbage collection after every key was overwritten once, in key order
// or in random order.
func BenchmarkCollect(b *testing.B) {
	const n = 100_000
	for _, random := range []bool{false, true} {
		b.Run(fmt.Sprintf("random=%v", random), func(b *testing.B) {
			for range b.N {
				b.StopTimer()
				s := benchStore(b, n)
				for i, k := range rand.Perm(n) {
					if !random {
						k = i
					}
					batch := s.NewBatch()
					rev := s.LastRevision() + 1
					batch.Put(rev, 0, &Effect{Key: key(benchKey(k)), Value: make([]byte, 256), Create: 1, Version: 2})
					require.NoError(b, batch.Commit())
				}
				batch := s.NewBatch()
				batch.SetCompactRevision(s.LastRevision())
				require.NoError(b, batch.Commit())
				b.StartTimer()
				for done := false; !done; {
					var err error
					if done, err = s.Collect(context.Background(), CollectLimits{}); err != nil {
						b.Fatal(err)
					}
				}
			}
			b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(b.N*n), "µs/row")
		})
	}
}
