package mvcc

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// layeredDB is a database that wants to compact level 0.
type layeredDB struct {
	fakeDB
	layers int32
	bytes  int64
}

func (l *layeredDB) Metrics() *pebble.Metrics {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := &pebble.Metrics{}
	m.Levels[0].Sublevels = l.layers
	m.Levels[0].TablesSize = l.bytes / 7 * 2
	m.Levels[6].TablesSize = l.bytes / 7 * 5
	return m
}

// flush simulates a memtable flush, which adds a sublevel to level 0. Like Pebble, it requests a
// compaction only if none is waiting.
func (l *layeredDB) flush() {
	l.mu.Lock()
	l.layers++
	ask := l.waiting == 0 && l.layers >= minLayers
	l.mu.Unlock()
	l.slots.flushed()
	if ask {
		l.mu.Lock()
		l.waiting = 2
		l.mu.Unlock()
		l.slots.TrySchedule()
	}
	synctest.Wait()
}

// A level 0 compaction is delayed until there are many sublevels, many reads or no more writes,
// unless it is small. Compactions then continue until none is left.
func TestL0CompactionWaitsForManySublevelsManyReadsOrIdleStore(t *testing.T) {
	const large = 70 << 20
	for name, tt := range map[string]struct {
		bytes  int64
		layers int
		until  func(t *testing.T, l *layeredDB)
	}{
		"many layers": {large, maxLayers - 1, func(_ *testing.T, l *layeredDB) { l.flush() }},
		"reads": {large, 5, func(t *testing.T, l *layeredDB) {
			for range large / stepBytes / 5 / 1000 {
				require.Empty(t, l.started)
				l.slots.read(1000)
				synctest.Wait()
			}
			l.slots.read(1000)
		}},
		"quiet": {large, minLayers, func(t *testing.T, l *layeredDB) {
			time.Sleep(quietTime - 2*time.Second)
			require.Empty(t, l.started)
			time.Sleep(time.Second)
		}},
		"writes end": {large, minLayers, func(t *testing.T, l *layeredDB) {
			for range 10 {
				l.slots.pacer.written.Store(timeutil.MonoNow())
				time.Sleep(quietTime - time.Second)
			}
			require.Empty(t, l.started)
			time.Sleep(time.Second)
		}},
		"small": {minLayers * layerBytes, minLayers - 1, func(_ *testing.T, l *layeredDB) { l.flush() }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCompactionSlots(1)
				defer c.close()
				l := &layeredDB{bytes: tt.bytes, fakeDB: fakeDB{allowed: 1, slots: c.forDB(), started: make(chan float64, 2)}}
				l.slots.Register(1, l)
				defer l.slots.Unregister()
				l.layers = minLayers - 1
				for range tt.layers - minLayers + 1 {
					l.flush()
					time.Sleep(time.Second)
				}
				require.Empty(t, l.started, "it does not pay yet")
				tt.until(t, l)
				synctest.Wait()
				require.Len(t, l.started, 1)
				l.mu.Lock()
				l.layers = minLayers
				l.mu.Unlock()
				l.slots.Done()
				synctest.Wait()
				require.Len(t, l.started, 2, "what is left is compacted as well")
				l.slots.Done()
				synctest.Wait()
				l.layers, l.bytes = 0, large
				for range minLayers {
					l.flush()
				}
				require.Len(t, l.started, 2, "and then it has to pay again")
			})
		})
	}
}

func TestCompactionsYieldToACongestedDiskUnlessWritesWouldStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCompactionSlots(4)
		defer c.close()
		var congested atomic.Bool
		congested.Store(true)
		(&Engine{scheduler: c}).YieldDisk(congested.Load)
		l := &layeredDB{fakeDB: fakeDB{allowed: 4, waiting: 4, slots: c.forDB(), started: make(chan float64, 5)}}
		l.slots.Register(1, l)
		defer l.slots.Unregister()
		startedAfter := func(d time.Duration) int {
			time.Sleep(d)
			synctest.Wait()
			return len(l.started)
		}
		l.slots.TrySchedule()
		require.Equal(t, 1, startedAfter(3*time.Second), "one at a time")
		l.slots.Done()
		require.Equal(t, 1, startedAfter(3*time.Second-regrantInterval), "the rest is as long as the work")
		require.Equal(t, 2, startedAfter(2*regrantInterval))

		l.mu.Lock()
		l.layers = maxLayers
		l.mu.Unlock()
		require.Equal(t, 4, startedAfter(regrantInterval))

		l.mu.Lock()
		l.layers, l.waiting = 0, 1
		l.mu.Unlock()
		l.slots.TrySchedule()
		require.Equal(t, 4, startedAfter(time.Second))
		congested.Store(false)
		require.Equal(t, 5, startedAfter(regrantInterval))
	})
}

// Enough reads trigger a delayed compaction in a real store.
func TestManyReadsStartAPostponedPebbleCompaction(t *testing.T) {
	s := openStore(t, newTestEngine(t), "db")
	layers := func() int32 { return s.current.Load().db.Metrics().Levels[0].Sublevels }
	much := []byte(noise(testRand(1), 3*layerBytes/2))
	for i := range minLayers {
		version := int64(i + 1)
		effects := []*Effect{put("a", "v", version)}
		for at := 0; at < len(much); at += 1 << 10 {
			effects = append(effects, put(fmt.Sprintf("b%07d", at), string(much[at:at+1<<10]), version))
		}
		apply(t, s, version+1, append(effects, put("c", "v", version))...)
		require.NoError(t, s.Flush())
	}
	require.EqualValues(t, minLayers, layers())
	eventually(t, "reads have paid", func() bool {
		// Keep quietTime from triggering the compaction, however slowly the test runs.
		s.current.Load().slots.pacer.flushed.Store(timeutil.MonoAfter(time.Hour))
		sn := s.NewSnapshot()
		defer sn.Close()
		for range 1000 {
			// Read an old revision, because the newest version would be cached and add no read
			// cost.
			_, err := sn.Get(key("a"), 2)
			require.NoError(t, err)
		}
		return layers() == 0
	})
}

// A store is filled with large memtables, and then opened on a member with very many stores, where
// it is written slowly. Virtual time lets every compaction finish before the next write.
func TestSlowlyWrittenStoreWithSmallMemtablesCompactsLittle(t *testing.T) {
	const valueBytes, batchKeys, storeBytes, slowBytes = 1 << 10, 32, 48 << 20, 16 << 20
	synctest.Test(t, func(t *testing.T) {
		fs, rng := vfs.NewMem(), testRand(1)
		values := noise(rng, 1<<20)
		write := func(memtableBudget int64, bytes int, pause time.Duration) (perByte float64) {
			e, err := NewEngine(EngineOptions{CacheBytes: 8 << 20, MemtableBudget: memtableBudget, FS: fs, NoBackground: true})
			require.NoError(t, err)
			defer func() { require.NoError(t, e.Close()) }()
			s := openStore(t, e, "db")
			for range bytes / valueBytes / batchKeys {
				effects := make([]*Effect, batchKeys)
				for i := range effects {
					effects[i] = put(benchKey(rng.IntN(1e8)), values[rng.IntN(len(values)-valueBytes):][:valueBytes], 1)
				}
				apply(t, s, s.LastRevision()+2, effects...)
				time.Sleep(pause)
			}
			require.NoError(t, s.Flush())
			time.Sleep(2 * quietTime)
			for _, level := range s.current.Load().db.Metrics().Levels {
				perByte += float64(level.TableBytesCompacted) / float64(bytes)
			}
			t.Logf("compacted %.1f bytes per byte", perByte)
			return perByte
		}
		write(DefaultMemtableBudget, storeBytes, time.Millisecond)
		first, later := write(minMemtableBytes, slowBytes, time.Second), write(minMemtableBytes, slowBytes, time.Second)
		require.Less(t, first, 10.0, "while the levels adapt")
		require.Less(t, later, 10.0)
	})
}
