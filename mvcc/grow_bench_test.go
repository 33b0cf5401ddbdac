package mvcc

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// BenchmarkGrow writes values of 15 KB under random keys to one store. With more shards on a
// member, each gets a smaller share of the Raft log, so its store is flushed earlier. With
// -benchtime 35000x, the store reaches the size at which it would be split.
func BenchmarkGrow(b *testing.B) {
	value := []byte(noise(testRand(1), 15_000))
	for _, flushKiB := range []int{384, 1024, 3584} {
		b.Run(fmt.Sprintf("flush=%dKiB", flushKiB), func(b *testing.B) {
			e, err := NewEngine(EngineOptions{NoBackground: true})
			require.NoError(b, err)
			defer e.Close()
			dir := b.TempDir()
			s := openStore(b, e, dir)
			rng, before := rand.New(rand.NewPCG(1, 2)), processCPU(b)
			for i := range b.N {
				batch := s.NewBatch()
				batch.Put(int64(i+2), 0, &Effect{Key: key(benchKey(rng.IntN(1e8))), Value: value, Version: 1})
				require.NoError(b, batch.Commit())
				if (i+1)%(flushKiB<<10/len(value)) == 0 {
					require.NoError(b, s.Flush())
				}
				if i == 1000 { // A shard that was created by a split already has values when it is opened.
					require.NoError(b, errors.Join(s.Flush(), s.Close()))
					s = openStore(b, e, dir)
				}
			}
			m := s.current.Load().db.Metrics()
			total := m.Total()
			b.ReportMetric(float64((processCPU(b)-before).Microseconds())/float64(b.N), "cpu-µs/op")
			b.ReportMetric(float64(total.TableBytesCompacted+total.BlobBytesCompacted)/float64(b.N*len(value)), "rewritten/byte")
			b.ReportMetric(float64(m.BlobFiles.LiveCount), "blob-files")
			b.ReportMetric(float64(total.TablesCompacted+total.TablesFlushed), "tables-written")
			b.ReportMetric(float64(blobReferences(s)), "blob-references")
		})
	}
}

// blobReferences counts the pairs of a table and a blob file that it refers to.
func blobReferences(s *Store) (n int) {
	for _, level := range s.current.Load().db.DebugCurrentVersion().Levels {
		for table := range level.All() {
			n += len(table.BlobReferences)
		}
	}
	return n
}

func processCPU(b *testing.B) time.Duration {
	var usage syscall.Rusage
	require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
