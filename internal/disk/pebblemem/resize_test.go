package pebblemem

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const smallLimit, largeLimit = 512 << 10, 8 << 20

func openResizer(t *testing.T, fs vfs.FS, limit uint64) *Resizer {
	db, err := pebble.Open("db", &pebble.Options{
		FS: fs, DisableWAL: true, MemTableSize: limit, MemTableStopWritesThreshold: 6, L0StopWritesThreshold: 1000,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return NewResizer(db, []byte("unused"))
}

func setLimit(t *testing.T, r *Resizer, limit uint64) {
	require.Eventually(t, func() bool {
		ok, err := r.TrySetLimit(limit)
		return assert.NoError(t, err) && ok
	}, time.Minute, time.Millisecond)
}

func write(t *testing.T, r *Resizer, key string, value []byte) {
	b := r.db.NewBatch()
	defer b.Close()
	assert.NoError(t, b.Set([]byte(key), value, nil))
	assert.NoError(t, r.Apply(b))
}

func TestResizedDatabaseHasTheThresholdOfANewOne(t *testing.T) {
	threshold := func(r *Resizer) uint64 { return *field[uint64](r.db, largeBatchOffset) }
	r := openResizer(t, vfs.NewMem(), smallLimit)
	for _, limit := range []uint64{largeLimit, 3 << 20, smallLimit} {
		setLimit(t, r, limit)
		require.Equal(t, threshold(openResizer(t, vfs.NewMem(), limit)), threshold(r))
	}
}

// Each amount leaves a different mix of active and queued memtables. With some of them, merely
// lowering the limit would stall writes forever.
func TestWritesContinueWithSmallMemtablesAfterShrinking(t *testing.T) {
	value := make([]byte, 200<<10)
	for _, writes := range []int{0, 3, 8, 17, 30, 60} {
		r := openResizer(t, vfs.NewMem(), smallLimit)
		setLimit(t, r, largeLimit)
		for i := range writes {
			write(t, r, fmt.Sprint(i), value)
		}
		setLimit(t, r, smallLimit)
		write(t, r, "larger than the limit", make([]byte, 2*smallLimit))
		require.NoError(t, r.db.Flush())
		require.LessOrEqual(t, r.db.Metrics().MemTable.Size, uint64(smallLimit))
	}
}

func TestResizingDuringWritesAndFlushesLosesNothing(t *testing.T) {
	r := openResizer(t, vfs.NewMem(), smallLimit)
	const writers, writes = 3, 150
	value := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 1<<(i%21)) }
	var all sync.WaitGroup
	for w := range writers {
		all.Go(func() {
			random := rand.New(rand.NewPCG(1, uint64(w)))
			for i := range writes {
				write(t, r, fmt.Sprint(w, i), value(i))
				var err error
				switch random.IntN(8) {
				case 0:
					err = r.db.Flush()
				case 1, 2:
					_, err = r.TrySetLimit(smallLimit << random.IntN(5))
				}
				assert.NoError(t, err)
			}
		})
	}
	all.Wait()
	for i := range writers * writes {
		got, closer, err := r.db.Get(fmt.Append(nil, i/writes, i%writes))
		require.NoError(t, err)
		require.True(t, bytes.Equal(value(i%writes), got))
		require.NoError(t, closer.Close())
	}
}
