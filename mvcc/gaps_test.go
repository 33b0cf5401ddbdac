package mvcc

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	expect "github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// keySet is a reference model that records which numbered keys are live.
type keySet map[int]bool

// set creates or deletes the keys [from, to) in one revision.
func (live keySet) set(t require.TestingT, s *Store, from, to int, create bool) {
	b, rev := s.NewBatch(), s.LastRevision()+1
	for i := from; i < to; i++ {
		if live[i] != create {
			b.Put(rev, int64(i), &Effect{Key: numberKey(i), Version: 1, Tombstone: !create})
			live[i] = create
		}
	}
	require.NoError(t, b.Commit())
}

func numberSpan(from, to int) keyspace.Span {
	return keyspace.Span{Start: numberKey(from), End: numberKey(to)}
}

func rangeKeys(t *testing.T, sn *Snapshot, span keyspace.Span, o RangeOptions) (keys []string) {
	expect.NoError(t, sn.Range(t.Context(), span, o, func(kv *mvccpb.KeyValue) bool {
		keys = append(keys, string(kv.Key))
		return true
	}))
	return keys
}

// scanCost returns the number of iterator steps that read takes.
func scanCost(t *testing.T, s *Store, read func(*Snapshot)) int {
	if invariants {
		t.Skip("the invariant checks scan everything")
	}
	sn := s.NewSnapshot()
	defer sn.Close()
	read(sn)
	return sn.steps
}

func TestRangesOverDeletedKeysMatchReferenceModel(outer *testing.T) {
	const keys = 300
	withGaps := 0
	rapid.Check(outer, func(t *rapid.T) {
		e, err := NewEngine(EngineOptions{FS: newMem(), NoBackground: true})
		require.NoError(t, err)
		defer e.Close()
		s, err := e.Open("db")
		require.NoError(t, err)
		live, past := keySet{}, map[int64]keySet{}
		set := func(from, to int, create bool) {
			live.set(t, s, from, to, create)
			past[s.LastRevision()] = maps.Clone(live)
		}
		set(0, keys, true)
		set(0, keys, false)
		held, heldPast := s.NewSnapshot(), maps.Clone(past)
		defer func() { held.Close() }()
		r := testRand(rapid.Uint64().Draw(t, "seed"))
		check := func(sn *Snapshot, past map[int64]keySet) {
			from, to := r.IntN(2)*r.IntN(keys), keys-r.IntN(2)*r.IntN(keys)
			o := RangeOptions{Rev: max(sn.meta.last-r.Int64N(2)*r.Int64N(6), sn.meta.compact, 1), Desc: r.IntN(2) == 0, Limit: r.Int64N(3)}
			var want []string
			for i := from; i < to; i++ {
				if past[o.Rev][i] {
					want = append(want, string(numberKey(i)))
				}
			}
			n, err := sn.Count(outer.Context(), numberSpan(from, to), o.Rev)
			require.NoError(t, err)
			require.Len(t, want, int(n))
			if o.Desc {
				slices.Reverse(want)
			}
			if o.Limit > 0 {
				want = want[:min(n, o.Limit)]
			}
			require.Equal(t, want, rangeKeys(outer, sn, numberSpan(from, to), o), "[%d, %d) with %+v", from, to, o)
			withGaps += len(sn.g.counters.loadGaps())
		}
		for range 60 {
			switch from, n := r.IntN(keys), r.IntN(20); {
			case n < 8:
				set(from, from+1+n/7*100, true)
			case n < 15:
				set(from-100, from+100, false)
			case n < 18:
				held.Close()
				held, heldPast = s.NewSnapshot(), maps.Clone(past)
			case n == 18:
				b := s.NewBatch()
				b.SetCompactRevision(s.LastRevision() - 1)
				require.NoError(t, b.Commit())
				finishCollecting(outer, s)
			default:
				b := s.NewBatch()
				b.DropSpan(numberSpan(from, from+20))
				require.NoError(t, b.Commit())
				dropped := func(i int, _ bool) bool { return from <= i && i < from+20 }
				maps.DeleteFunc(live, dropped)
				for rev := range past {
					past[rev] = maps.Clone(past[rev])
					maps.DeleteFunc(past[rev], dropped)
				}
			}
			func() {
				sn := s.NewSnapshot()
				defer sn.Close()
				check(held, heldPast)
				check(sn, past)
			}()
		}
	})
	require.Positive(outer, withGaps)
}

func TestGapsHideNoKeyDuringCommits(t *testing.T) {
	const keys = 300
	s, live := openStore(t, newTestEngineOn(t, newMem()), "db"), keySet{}
	live.set(t, s, 0, keys, true)
	var done atomic.Bool
	var readers sync.WaitGroup
	defer readers.Wait()
	defer done.Store(true)
	for _, desc := range []bool{false, true} {
		readers.Go(func() {
			for !done.Load() {
				sn := s.NewSnapshot()
				var want, got []string
				expect.NoError(t, sn.walkLive(t.Context(), keyspace.All(), 0, desc, false, liveRows(&got)))
				expect.NoError(t, sn.walk(t.Context(), keyspace.All(), 0, desc, false, liveRows(&want)))
				expect.Equal(t, want, got)
				sn.Close()
			}
		})
	}
	for n := range 5000 {
		i := n * 37 % keys
		live.set(t, s, i, i+keys/2, false)
		live.set(t, s, i, i+1, true)
	}
}

// A scan's result is useless once the counters have forgotten what was created since.
func TestGapOfOutdatedScanIsDiscarded(t *testing.T) {
	s, live := openStore(t, newTestEngineOn(t, newMem()), "db"), keySet{}
	live.set(t, s, 0, 100, true)
	live.set(t, s, 0, 100, false)
	live.set(t, s, 50, 3*changeLogMax, true)
	sn := s.NewSnapshot()
	defer sn.Close()
	require.Empty(t, rangeKeys(t, sn, numberSpan(0, 100), RangeOptions{Rev: 2, Desc: true}))
	require.Len(t, rangeKeys(t, sn, numberSpan(0, 100), RangeOptions{Desc: true}), 50)
}

func TestGapsAreBoundedAndEndWithMerge(t *testing.T) {
	c := newCounters(meta{})
	for i := range 2 * maxGaps {
		c.addGap(gap{span: numberSpan(i, i+1), rows: minGapRows + i})
		require.LessOrEqual(t, len(c.loadGaps()), maxGaps)
	}
	require.NotEmpty(t, c.loadGaps())
	c.absorb(numberSpan(0, 1), 0, 1)
	c.addGap(gap{span: numberSpan(0, 1), rows: minGapRows})
	require.Empty(t, c.loadGaps())
}

func TestReadsOfDrainedQueueSkipDeletedKeys(t *testing.T) {
	const keys, rounds = 10_000, 200
	for _, o := range []RangeOptions{{Limit: 1}, {Limit: 1, Desc: true}, {KeysOnly: true}} {
		for _, collected := range []bool{false, true} {
			t.Run(fmt.Sprint(o, collected), func(t *testing.T) {
				s, live := openStore(t, newTestEngineOn(t, newMem()), "db"), keySet{}
				live.set(t, s, 0, keys, true)
				live.set(t, s, 0, keys, false)
				putLarge(t, s, "other", 1)
				if collected {
					b := s.NewBatch()
					b.SetCompactRevision(s.LastRevision())
					require.NoError(t, b.Commit())
					finishCollecting(t, s)
				}
				read := func(want int) int {
					return scanCost(t, s, func(sn *Snapshot) {
						require.Len(t, rangeKeys(t, sn, numberSpan(0, 2*keys), o), want)
						n, err := sn.Count(t.Context(), numberSpan(0, 2*keys), 0)
						require.NoError(t, err)
						require.EqualValues(t, want, n)
					})
				}
				read(0)
				cost := 0
				for n := range rounds {
					// A queue appends its keys, and a lock creates them anywhere.
					for _, i := range []int{keys + n, n * 7919 % keys} {
						live.set(t, s, i, i+1, true)
						cost += read(1)
						live.set(t, s, i, i+1, false)
						cost += read(0)
					}
				}
				require.Less(t, cost/(4*rounds), keys/40)
			})
		}
	}
}

func TestPagesOfOldListAreCountedInLinearTime(t *testing.T) {
	const keys, page = 30_000, 500
	s, live := openStore(t, newTestEngineOn(t, newMem()), "db"), keySet{}
	live.set(t, s, 0, keys, true)
	live.set(t, s, keys, keys+2*changeLogMax, true)
	cost := 0
	for from := 0; from < keys; from += page {
		cost += scanCost(t, s, func(sn *Snapshot) {
			n, err := sn.Count(t.Context(), numberSpan(from, 2*keys), 1)
			require.NoError(t, err)
			require.EqualValues(t, keys-from, n)
		})
	}
	require.Less(t, cost, 4*keys)
	s.reclaimIfDue(t.Context(), time.Now().Add(2*pastCountsTTL))
	require.Empty(t, s.current.Load().pastCounts.recent)
}
