package keycache

import (
	"fmt"
	"maps"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/mvcc"
)

// twinHeads pairs a shard's cache with a reference map that never evicts.
type twinHeads struct {
	*Heads
	keys map[string]mvcc.Head
	// began has the state of the keys at the start of each snapshot round (see Snapshots).
	began map[uint64]map[string]mvcc.Head
}

func (h *twinHeads) note() {
	if round := h.round.Load(); h.began[round] == nil {
		h.began[round] = maps.Clone(h.keys)
	}
}

// Shards that share a key metadata cache always agree with their reference maps. A key that the
// cache reports as unchanged has not changed since the current snapshot round began.
func TestKeyMetadataCacheMatchesReferenceMap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		room := New(int64(rapid.IntRange(1, 6).Draw(t, "keys") * (headBytes + 1)))
		all := make([]*twinHeads, 2)
		for i := range all {
			all[i] = &twinHeads{Heads: NewHeads(room), keys: map[string]mvcc.Head{}, began: map[uint64]map[string]mvcc.Head{1: {}}}
		}
		// One key is too large for a small cache.
		keys := []string{"a", "b", "c", "d", "e", "f", "g", fmt.Sprintf("%0200d", 1)}
		key := rapid.SampledFrom(keys)
		one := rapid.IntRange(0, 1)
		rev := int64(0)
		note := func() {
			for _, h := range all {
				h.note()
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"applied": func(t *rapid.T) {
				h := all[one.Draw(t, "shard")]
				rev++
				var effects []mvcc.Effect
				for _, k := range rapid.SliceOfNDistinct(key, 1, 3, rapid.ID[string]).Draw(t, "keys") {
					if rapid.Bool().Draw(t, "tombstone") {
						effects = append(effects, mvcc.Effect{Key: []byte(k), Tombstone: true})
						h.keys[k] = mvcc.Head{}
						continue
					}
					e := mvcc.Effect{Key: []byte(k), Version: rapid.Int64Range(1, 9).Draw(t, "version")}
					effects = append(effects, e)
					h.keys[k] = mvcc.Head{Create: rev, Mod: rev, Version: e.Version, Exists: true}
				}
				h.Applied(rev, effects)
				note()
			},
			"looked up": func(t *rapid.T) {
				h, k := all[one.Draw(t, "shard")], key.Draw(t, "key")
				h.Put([]byte(k), h.keys[k])
				note()
			},
			"round of age": func(t *rapid.T) {
				h := all[one.Draw(t, "shard")]
				h.endRound(h.round.Load() - uint64(rapid.IntRange(0, 1).Draw(t, "late")))
				note()
			},
			"": func(t *rapid.T) {
				stripe := &room.stripes[0]
				require.Len(t, room.stripes, 1)
				require.LessOrEqual(t, stripe.bytes, stripe.limit)
				require.Len(t, stripe.index, len(stripe.slots)-len(stripe.free))
				for i, h := range all {
					for _, k := range keys {
						got := h.Get([]byte(k))
						if got.Known {
							require.Equal(t, h.keys[k], got.Head, "%s of shard %d", k, i)
						}
						if got.unchanged {
							require.Equal(t, h.keys[k], h.began[got.round][k], "%s of shard %d in round %d", k, i, got.round)
						}
					}
				}
			},
		})
	})
}

// A snapshot round (see Snapshots) ends when many keys have changed. Those keys count as
// unchanged in the next round.
func TestKeyCacheResetsChangeTrackingWhenTooManyKeysChange(t *testing.T) {
	h := NewHeads(New(8 << 20))
	for i := range int64(roundKeys + 1) {
		h.Applied(i+1, []mvcc.Effect{{Key: fmt.Appendf(nil, "%d", i), Version: 1}})
	}
	require.Equal(t, uint64(2), h.round.Load())
	require.True(t, h.Get([]byte("1")).unchanged)
	h.Applied(roundKeys+2, []mvcc.Effect{{Key: []byte("1"), Version: 2}})
	require.False(t, h.Get([]byte("1")).unchanged)
}

// The cache's capacity shifts to the shards that receive writes.
func TestBusyShardEvictsIdleShardsKeysFromSharedCache(t *testing.T) {
	room := New(1 << 20)
	known := func(h *Heads) (n int) {
		for i := range 20000 {
			if h.Get(fmt.Appendf(nil, "%d", i)).Known {
				n++
			}
		}
		return n
	}
	write := func(h *Heads) {
		for i := range 20000 {
			h.Applied(1, []mvcc.Effect{{Key: fmt.Appendf(nil, "%d", i), Version: 1}})
		}
	}
	first, second := NewHeads(room), NewHeads(room)
	write(first)
	before := known(first)
	require.Greater(t, before, 6000)
	write(second)
	write(second)
	require.Greater(t, known(second), before*9/10)
	require.Less(t, known(first), before/10)
}
