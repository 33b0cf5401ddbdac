package mvcc

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	expect "github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func liveRows(into *[]string) visitVersion {
	return func(key []byte, mod int64, row []byte) (bool, error) {
		if row != nil && !isTombstone(row) {
			*into = append(*into, fmt.Sprintf("%s@%d %d %.20q", key, mod, len(row), row))
		}
		return true, nil
	}
}

// Cached reads must match reads from disk, also for old snapshots and revisions, during concurrent
// puts, deletes, drops and garbage collection.
func TestCachedReadsMatchDiskReads(t *testing.T) {
	const keys = 400
	e := newTestEngineOn(t, vfs.NewMem())
	s := openStore(t, e, "db")
	p := s.current.Load().newestCache
	var reads, withPages atomic.Int64
	var readers sync.WaitGroup
	const rounds, each = 3, 400
	for seed := range uint64(rounds) {
		readers.Go(func() {
			r := rand.New(rand.NewPCG(seed, 1))
			sn := s.NewSnapshot()
			for ; reads.Load() < rounds*each; reads.Add(min(sn.meta.last/keys, 1)) {
				if r.IntN(4) == 0 {
					sn.Close()
					sn = s.NewSnapshot()
				}
				from, rev := r.IntN(keys), r.Int64N(2)*max(sn.meta.last-r.Int64N(30), sn.meta.compact)
				span := keyspace.Span{Start: key(benchKey(from)), End: key(benchKey(from + r.IntN(150)))}
				var want, got []string
				expect.NoError(t, sn.list(t.Context(), span, rev, false, liveRows(&got)))
				expect.NoError(t, sn.versions(t.Context(), span, rev, false, liveRows(&want)))
				for into, read := range map[*[]string]func([]byte, int64) ([]byte, int64, error){&got: sn.lookUp, &want: sn.seek} {
					row, mod, err := read(span.Start, rev)
					expect.NoError(t, err)
					_, _ = liveRows(into)(span.Start, mod, row)
				}
				expect.Equal(t, want, got)
				withPages.Add(min(p.pages.Load(), 1))
			}
			sn.Close()
		})
	}
	r := rand.New(rand.NewPCG(0, 2))
	var versions [keys]int64
	for reads.Load() < rounds*each {
		b, i, rev := s.NewBatch(), r.IntN(keys), s.LastRevision()+1
		switch n := r.IntN(500); {
		case n == 0:
			b.DropSpan(keyspace.Span{Start: key(benchKey(i)), End: key(benchKey(i + 20))})
			clear(versions[i:min(i+20, keys)])
		case n == 1:
			b.SetCompactRevision(rev - 1)
			_, err := s.Collect(t.Context(), CollectLimits{})
			expect.NoError(t, err)
		case n < 100 && versions[i] > 0:
			versions[i] = 0
			b.Put(rev, 0, del(benchKey(i)))
		default:
			versions[i]++
			b.Put(rev, 0, put(benchKey(i), fmt.Sprint(rev, strings.Repeat("v", n/499*maxCachedValueBytes)), versions[i]))
		}
		expect.NoError(t, b.Commit())
	}
	readers.Wait()
	require.Positive(t, withPages.Load())
	require.NoError(t, s.Close())
	require.Zero(t, e.newestCacheBudget.used.Load())
}

// fillPage removes its placeholder before it adds the filled page. A commit in between must not
// take the cache for empty, or the page would keep returning the key's previous value.
func TestCommitUpdatesPageThatIsBeingReplaced(t *testing.T) {
	s := openStore(t, newTestEngineOn(t, vfs.NewMem()), "db")
	commit := func(version int64) error {
		b := s.NewBatch()
		b.Put(version+1, 0, put("k", fmt.Sprint(version), version))
		return b.Commit()
	}
	require.NoError(t, commit(1))
	g := s.current.Load()
	require.NotNil(t, g.fillPage(key("k")))

	p, committed := g.newestCache, make(chan struct{})
	p.mu.Lock()
	pg := p.fromLocked(key("k"))
	p.removeLocked(pg)
	go func() {
		defer close(committed)
		expect.NoError(t, commit(2))
	}()
	select {
	case <-committed:
	case <-time.After(100 * time.Millisecond): // a correct commit waits for the lock
	}
	p.addLocked(pg)
	p.mu.Unlock()
	<-committed

	sn := s.NewSnapshot()
	defer sn.Close()
	kv, err := sn.Get(key("k"), 0)
	require.NoError(t, err)
	require.Equal(t, "2", string(kv.Value))
}

// Keys are cached once they have many versions and are read. Cache pages are evicted if they are
// written without being read, or if they are idle and the cache is full.
func TestKeysAreCachedWhenReadAndEvictedWhenNoLongerRead(t *testing.T) {
	const keys = 10 * pageKeys
	e := newTestEngineOn(t, vfs.NewMem())
	s := openStore(t, e, "db")
	g, version := s.current.Load(), int64(0)
	write := func(times int) {
		for range times {
			version++
			for i := range keys {
				apply(t, s, s.LastRevision()+1, put(benchKey(i), "v", version))
			}
		}
	}
	readsDisk := func() bool {
		sn := s.NewSnapshot()
		defer sn.Close()
		var rows []string
		before := g.slots.pacer.steps.Load()
		require.NoError(t, sn.list(t.Context(), keyspace.Users(), 0, false, liveRows(&rows)))
		require.Len(t, rows, keys)
		return g.slots.pacer.steps.Load() > before
	}
	write(1)
	require.True(t, readsDisk())
	require.Zero(t, e.newestCacheBudget.used.Load())
	write(manyVersions)
	require.True(t, readsDisk())
	write(1)
	require.False(t, readsDisk())

	all := e.newestCacheBudget.used.Load()
	write(maxPageKeys/pageKeys + 1)
	require.Zero(t, e.newestCacheBudget.used.Load())

	e.newestCacheBudget.limit = all / 2
	require.True(t, readsDisk())
	require.True(t, readsDisk())
	require.InDelta(t, all/2, e.newestCacheBudget.used.Load(), float64(all/10))
	for _, stay := range []bool{true, false} {
		e.newestCacheBudget.looked.Store(nil)
		require.False(t, e.hasSpaceForPage())
		require.Equal(t, stay, g.newestCache.pages.Load() > 0)
	}
}
