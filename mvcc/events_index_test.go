package mvcc

import (
	"fmt"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// A watch that catches up reads history in chunks, and whatever it reads beyond a chunk is wasted.
func TestEventsReadLittleBeyondTheByteLimit(t *testing.T) {
	const limit, events, largeBytes = 512 << 10, 2100, 4 << 10
	for name, smallFirst := range map[string]int{"equal values": 0, "values that grow": 2 * minWindow} {
		t.Run(name, func(t *testing.T) {
			s := openStore(t, newTestEngine(t), "db")
			batch, large := s.NewBatch(), noise(testRand(1), largeBytes)
			for i := range events {
				value := large
				if i < smallFirst {
					value = "v"
				}
				batch.Put(int64(i+1), 0, put(fmt.Sprintf("k%04d", i), value, 1))
			}
			require.NoError(t, batch.Commit())
			require.NoError(t, s.Flush())
			sn := s.NewSnapshot()
			defer sn.Close()

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			next, err := sn.Events(t.Context(), keyspace.Users(), 1, events, limit, func(int64, int64, *mvccpb.KeyValue, bool) bool { return true })
			runtime.ReadMemStats(&after)
			require.NoError(t, err)
			require.InDelta(t, smallFirst+limit/largeBytes, next, 2)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(10*limit))
		})
	}
}
