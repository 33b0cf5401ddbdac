package mvcc

import (
	"bytes"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// contendedStore opens a store whose engine is contended while the returned flag is set.
func contendedStore(t *testing.T) (*Store, *atomic.Bool) {
	e, contended := newTestEngine(t), new(atomic.Bool)
	e.opts.Contended = contended.Load
	contended.Store(true)
	return openStore(t, e, "db"), contended
}

func TestFlushYieldsOnlyIfNothingWaitsForIt(t *testing.T) {
	const steps = 4
	value := noise(testRand(1), steps*writeStepBytes)
	flush := func(t *testing.T, s *Store) <-chan struct{} {
		done, err := s.current.Load().db.AsyncFlush()
		require.NoError(t, err)
		synctest.Wait()
		return done
	}
	for name, tt := range map[string]struct {
		flush  func(*testing.T, *Store, *atomic.Bool)
		sleeps time.Duration
	}{
		"contended": {func(t *testing.T, s *Store, _ *atomic.Bool) { <-flush(t, s) }, steps},
		"not contended": {func(t *testing.T, s *Store, contended *atomic.Bool) {
			contended.Store(false)
			<-flush(t, s)
		}, 0},
		"a caller waits": {func(t *testing.T, s *Store, _ *atomic.Bool) { require.NoError(t, s.Flush()) }, 0},
		"the next memtable fills up": {func(t *testing.T, s *Store, _ *atomic.Bool) {
			done, g := flush(t, s), s.current.Load()
			for g.unflushed.Load() < g.memtableSize.limit()/2 {
				apply(t, s, s.LastRevision()+1, put(fmt.Sprint(s.LastRevision()), value, 1))
			}
			<-done
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, contended := contendedStore(t)
				// Small memtables would be flushed before the test asks for it, so let them grow.
				for range 6 {
					apply(t, s, s.LastRevision()+1, put(fmt.Sprint("first", s.LastRevision()), value, 1))
					require.NoError(t, s.Flush())
				}
				apply(t, s, s.LastRevision()+1, put("k", value, 1))
				began := time.Now()
				tt.flush(t, s, contended)
				require.Equal(t, tt.sleeps*flushSleep, time.Since(began))
				require.NoError(t, s.Flush())
			})
		})
	}
}

func TestFlushWithABacklogDoesNotYield(t *testing.T) {
	var y flushYield
	for info, want := range map[*pebble.FlushInfo]bool{
		{Input: 2, InputBytes: 2 << 20}: false,
		{Input: 3, InputBytes: 1 << 20}: true,
		{Input: 2, InputBytes: 3 << 20}: true,
	} {
		y.begin(*info, 1<<20)
		require.Equal(t, want, y.backlog.Load(), "%+v", info)
	}
}

func TestWritingInStepsKeepsAllBytes(t *testing.T) {
	fs := vfs.NewMem()
	file, err := fs.Create("f", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	var want []byte
	yields := 0
	f := &yieldingFile{File: file, contended: func() bool { return true }, yield: func() { yields++ }}
	for i, size := range []int{0, 1, writeStepBytes - 1, writeStepBytes, 5, 3*writeStepBytes + 7, 4096} {
		p := []byte(noise(testRand(uint64(i)), size))
		want = append(want, p...)
		n, err := f.Write(p)
		require.NoError(t, err)
		require.Equal(t, size, n)
	}
	require.Equal(t, len(want)/writeStepBytes, yields)
	got := make([]byte, len(want))
	_, err = file.ReadAt(got, 0)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, got))
}

func TestRestoreDoesNotWaitForSleepingFlushes(t *testing.T) {
	source := openStore(t, newTestEngine(t), "source")
	for i := range 40 {
		apply(t, source, int64(i+1), put(fmt.Sprint(i), noise(testRand(uint64(i)), 300<<10), 1))
	}
	sn := source.NewSnapshot()
	defer sn.Close()
	var stream bytes.Buffer
	require.NoError(t, source.WriteSnapshot(sn, &stream, nil))
	synctest.Test(t, func(t *testing.T) {
		s, _ := contendedStore(t)
		began := time.Now()
		require.NoError(t, s.ReadSnapshot(&stream, nil))
		require.Less(t, time.Since(began), flushSleep)
	})
}
