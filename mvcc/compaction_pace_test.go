package mvcc

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/monotime"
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

// flush adds a layer, and asks for a compaction as pebble does: only if it does not wait for one.
func (l *layeredDB) flush() {
	l.mu.Lock()
	l.layers++
	ask := l.waiting == 0 && l.layers >= fewLayers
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

// TestCompactionPace: a compaction of level 0 waits until it pays, whatever makes it do so, and
// then all of it is compacted.
func TestCompactionPace(t *testing.T) {
	const large = 70 << 20
	for name, tt := range map[string]struct {
		bytes  int64
		layers int
		until  func(t *testing.T, l *layeredDB)
	}{
		"many layers": {large, mostLayers - 1, func(_ *testing.T, l *layeredDB) { l.flush() }},
		"reads": {large, 5, func(t *testing.T, l *layeredDB) {
			for range large / stepBytes / 5 / 1000 {
				require.Empty(t, l.started)
				l.slots.read(1000)
				synctest.Wait()
			}
			l.slots.read(1000)
		}},
		"quiet": {large, fewLayers, func(t *testing.T, l *layeredDB) {
			time.Sleep(quietTime - 2*time.Second)
			require.Empty(t, l.started)
			time.Sleep(time.Second)
		}},
		"small": {fewLayers * layerBytes, fewLayers - 1, func(_ *testing.T, l *layeredDB) { l.flush() }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCompactionSlots(1)
				defer c.close()
				l := &layeredDB{bytes: tt.bytes, fakeDB: fakeDB{allowed: 1, slots: c.forDB(), started: make(chan float64, 2)}}
				l.slots.Register(1, l)
				defer l.slots.Unregister()
				l.layers = fewLayers - 1
				for range tt.layers - fewLayers + 1 {
					l.flush()
					time.Sleep(time.Second)
				}
				require.Empty(t, l.started, "it does not pay yet")
				tt.until(t, l)
				synctest.Wait()
				require.Len(t, l.started, 1)
				l.mu.Lock()
				l.layers = fewLayers
				l.mu.Unlock()
				l.slots.Done()
				synctest.Wait()
				require.Len(t, l.started, 2, "what is left is compacted as well")
				l.slots.Done()
				synctest.Wait()
				l.layers, l.bytes = 0, large
				for range fewLayers {
					l.flush()
				}
				require.Len(t, l.started, 2, "and then it has to pay again")
			})
		})
	}
}

// TestReadsPayForCompaction has a store written, and then read.
func TestReadsPayForCompaction(t *testing.T) {
	s := openStore(t, newTestEngine(t), "db")
	layers := func() int32 { return s.current.Load().db.Metrics().Levels[0].Sublevels }
	much := make([]byte, 3*layerBytes/2)
	_, _ = rand.NewChaCha8([32]byte{}).Read(much)
	for i := range fewLayers {
		version := int64(i + 1)
		effects := []*Effect{put("a", "v", version)}
		for at := 0; at < len(much); at += 1 << 10 {
			effects = append(effects, put(fmt.Sprintf("b%07d", at), string(much[at:at+1<<10]), version))
		}
		apply(t, s, version+1, append(effects, put("c", "v", version))...)
		require.NoError(t, s.Flush())
	}
	require.EqualValues(t, fewLayers, layers())
	eventually(t, "reads have paid", func() bool {
		// However long this takes, it is not because all is quiet.
		s.current.Load().slots.pace.flushed.Store(monotime.After(time.Hour))
		sn := s.NewSnapshot()
		defer sn.Close()
		for range 1000 {
			// The newest version would soon come from memory, at no cost in the layers.
			_, err := sn.Get(key("a"), 2)
			require.NoError(t, err)
		}
		return layers() == 0
	})
}
