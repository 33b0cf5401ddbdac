package watch

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard"
)

// checkRings checks that each ring buffer's size includes its previous values, and that its links
// keep no dropped event alive.
func checkRings(t require.TestingT, h *Hub) {
	for _, s := range h.topology.Load().segments {
		bytes := 0
		for _, e := range s.mu.entries {
			require.True(t, s.holdsLocked(e))
			bytes += e.memory()
		}
		require.Equal(t, bytes, s.mu.bytes)
		for _, e := range s.mu.newest {
			require.Contains(t, s.mu.entries, e)
		}
	}
}

// watchAllWithPrevs starts a hub with one shard, and a watch with prev_kv on all keys.
func watchAllWithPrevs(t *testing.T, w *world) {
	t.Cleanup(w.close)
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	request := createRequest(1, "a", "z", 0)
	request.PrevKv = true
	require.NoError(t, w.stream("A").s.Create(t.Context(), request))
	w.dispatch()
}

func (w *world) putAndDeliver(key string, value *string) {
	w.write(w.rev+1, map[string]*string{key: value})
	w.apply(1, 1)
	w.dispatch()
}

func TestRecentPreviousValuesComeFromMemory(t *testing.T) {
	w := newWorld(t, Config{})
	watchAllWithPrevs(t, w)
	for i := range 100 {
		w.putAndDeliver(fmt.Sprint("k", i%5), new(fmt.Sprint(i)))
	}
	got := w.stream("A").got
	require.Equal(t, "94", string(got[len(got)-1].Events()[0].PrevKv.Value))
	require.LessOrEqual(t, w.shards[1].gets, 6, "only the first update of each key may read the store")
}

func TestPreviousValuesCountTowardRingLimit(t *testing.T) {
	const ringBytes = 100 << 10
	w := newWorld(t, Config{RingBytes: ringBytes})
	watchAllWithPrevs(t, w)
	for range 50 {
		w.putAndDeliver("k", new(strings.Repeat("v", 10<<10)))
		w.putAndDeliver("k", nil)
		held := 0
		for _, e := range w.hub.topology.Load().segments[0].mu.entries {
			held += len(e.kv.Value) + len(e.prev.Load().GetPrevKv().GetValue())
		}
		require.LessOrEqual(t, held, ringBytes)
	}
}

type oneStore struct{ *mvcc.Store }

func (s oneStore) Snapshot(uint64) (Snapshot, error) { return s.NewSnapshot(), nil }

// TestPreviousValuesMatchStore compares previous values with those of a real store. Unlike
// TestHubMatchesReferenceModel, it has leases, and keys that change repeatedly in one revision.
func TestPreviousValuesMatchStore(t *testing.T) {
	engine, err := mvcc.NewEngine(mvcc.EngineOptions{FS: vfs.NewMem(), CacheBytes: 1 << 20})
	require.NoError(t, err)
	defer engine.Close()
	stores := 0
	rapid.Check(t, func(rt *rapid.T) {
		stores++
		store, err := engine.Open(fmt.Sprint("store", stores))
		require.NoError(rt, err)
		defer store.Close()
		cfg := Config{RingBytes: rapid.SampledFrom([]int{3000, 20_000, 1 << 20}).Draw(rt, "ring")}
		if rapid.Bool().Draw(rt, "tenant") {
			cfg.Memory = memlimit.NewPools(32 << 20).Open()
		}
		w := newWorld(rt, cfg)
		defer w.close()
		w.hub.cfg.Stores = oneStore{store}
		w.addShard(1, "", "")
		w.openReplica(1, 0)
		w.hub.interest.Add(1)

		live := map[string]mvcc.Effect{}
		for rev := int64(2); rev < 60; rev++ {
			batch := store.NewBatch()
			defer batch.Close() // rapid can end the run at any draw, and an open batch would block store.Close
			var events []shard.Event
			for _, key := range rapid.SliceOfNDistinct(rapid.StringMatching("[a-d]"), 1, 3, rapid.ID).Draw(rt, "keys") {
				for _, e := range changeKey(rt, live, key, rev, int64(len(events))) {
					sub := int64(len(events))
					batch.Put(rev, sub, &e)
					events = append(events, shard.Event{Revision: rev, Sub: sub, Tombstone: e.Tombstone, KV: &mvccpb.KeyValue{
						Key: e.Key, Value: e.Value, CreateRevision: e.Create, ModRevision: rev, Version: e.Version, Lease: e.Lease,
					}})
				}
			}
			if rapid.IntRange(0, 9).Draw(rt, "compact") == 9 {
				batch.SetCompactRevision(rapid.Int64Range(store.CompactRevision(), rev).Draw(rt, "to"))
			}
			require.NoError(rt, batch.Commit())
			if rapid.IntRange(0, 19).Draw(rt, "skip") == 19 {
				w.hub.Restored(1, w.shards[1].desc, uint64(rev), rev)
				continue
			}
			w.hub.Applied(1, uint64(rev), events)
			if rapid.Bool().Draw(rt, "read") {
				comparePrevs(rt, w.hub, store)
			}
			checkRings(rt, w.hub)
		}
	})
}

// changeKey returns random effects of one revision on a key. A revision may delete, put and delete.
func changeKey(t *rapid.T, live map[string]mvcc.Effect, name string, rev, sub int64) (effects []mvcc.Effect) {
	key := keyspace.User([]byte(name))
	if _, exists := live[name]; exists && rapid.Bool().Draw(t, "delete") {
		delete(live, name)
		effects = append(effects, mvcc.Effect{Key: key, Tombstone: true})
		if rapid.Bool().Draw(t, "done") {
			return effects
		}
	}
	put := mvcc.Effect{
		Key: key, Value: fmt.Appendf(nil, "%*d", rapid.SampledFrom([]int{1, 2000}).Draw(t, "size"), rev),
		Create: cmp.Or(live[name].Create, rev), Version: live[name].Version + 1, Lease: rapid.Int64Range(0, 2).Draw(t, "lease"),
	}
	live[name], effects = put, append(effects, put)
	if rapid.IntRange(0, 3).Draw(t, "ended") == 3 {
		delete(live, name)
		ended := &mvcc.Put{Sub: sub + int64(len(effects)) - 1, Value: put.Value, Create: put.Create, Version: put.Version, Lease: put.Lease}
		effects = append(effects, mvcc.Effect{Key: key, Tombstone: true, Ended: ended})
	}
	return effects
}

// comparePrevs reads the previous values that the ring buffer lacks, and checks them in the store.
func comparePrevs(t *rapid.T, h *Hub, store *mvcc.Store) {
	reader, sn := prevReader{hub: h}, store.NewSnapshot()
	defer reader.close()
	defer sn.Close()
	for _, e := range h.topology.Load().segments[0].contents().entries {
		if e.prev.Load() != nil {
			continue
		}
		want, err := sn.GetAt(e.key, e.rev-1)
		if !errors.Is(err, mvcc.ErrCompacted) {
			require.NoError(t, err)
		}
		if want != nil {
			want.Key = e.kv.Key
		}
		whole, err := reader.complete(e, math.MaxInt)
		require.NoError(t, err)
		got := whole.prev.Load().PrevKv
		require.True(t, proto.Equal(want, got), "revision %d: want %v, got %v", e.rev, want, got)
	}
}
