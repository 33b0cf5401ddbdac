package watch

import (
	"context"
	"fmt"
	"hash/crc32"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const historyShards = 40

// worldWithHistory returns a world whose stores hold one put for each of the revisions 2 to puts+1.
func worldWithHistory(t *testing.T, cfg Config, puts, valueBytes int, shardOf func(put int) int) *world {
	w := newWorld(t, cfg)
	t.Cleanup(w.close)
	w.prompt = true
	for i := range historyShards {
		w.addShard(uint64(i+1), fmt.Sprintf("%02d", i), fmt.Sprintf("%02d", i+1))
	}
	value := strings.Repeat("v", valueBytes)
	for i := range puts {
		w.write(int64(i+2), map[string]*string{fmt.Sprintf("%02d/%d", shardOf(i), i): &value})
	}
	for id, s := range w.shards {
		w.openReplica(id, uint64(len(s.log)))
	}
	return w
}

// replayHistory watches all shards from the first revision, checks the order of the events, and
// returns their number.
func replayHistory(t *testing.T, w *world) (events int) {
	require.NoError(t, w.stream("a").s.Create(t.Context(), createRequest(1, "00", fmt.Sprint(historyShards), 2)))
	w.dispatch()
	for _, r := range w.streams["a"].got {
		for _, ev := range r.Events() {
			require.EqualValues(t, events+2, ev.Kv.ModRevision)
			events++
		}
	}
	require.Zero(t, w.hub.readerBytes.Load(), "memory after the catch-up")
	return events
}

func scattered(put int) int { return int(crc32.ChecksumIEEE(fmt.Append(nil, put)) % historyShards) }

// inBursts sends five puts in a row to each shard.
func inBursts(put int) int { return put / 5 * 7 % historyShards }

func TestCatchUpOnManyShardsNeedsFewReads(t *testing.T) {
	const puts = 2000
	for name, shardOf := range map[string]func(int) int{
		"scattered":      scattered,
		"bursts":         inBursts,
		"one busy shard": func(int) int { return 17 },
	} {
		t.Run(name, func(t *testing.T) {
			w := worldWithHistory(t, Config{StreamBytes: 1 << 30}, puts, 12<<10, shardOf)
			reads := 0
			w.onRead = func() { reads++ }
			require.Equal(t, puts, replayHistory(t, w))
			t.Logf("%d reads", reads)
			require.Less(t, reads, puts/5)
		})
	}
}

func TestCatchUpReadsAheadWithinItsMemoryLimit(t *testing.T) {
	const puts, ringBytes, valueBytes = 200, 10 << 20, 100 << 10
	w := worldWithHistory(t, Config{RingBytes: ringBytes}, puts, valueBytes, inBursts)
	most := int64(0)
	w.hub.cfg.AwaitTurn = func(context.Context) (func(), error) {
		most = max(most, w.hub.readerBytes.Load())
		return func() {}, nil
	}
	for i := 1; i < 10; i++ { // each range gets its own catch-up group
		request := createRequest(1, fmt.Sprintf("%02d", i), fmt.Sprint(historyShards), 2)
		require.NoError(t, w.stream(fmt.Sprint(i)).s.Create(t.Context(), request))
	}
	require.Equal(t, puts, replayHistory(t, w))
	require.Greater(t, most, int64(ringBytes/oneReaderDivisor))
	require.LessOrEqual(t, most, int64(ringBytes/allReadersDivisor))
}

func TestCompactionDiscardsEventsThatWereReadAhead(t *testing.T) {
	const puts = 400
	w := worldWithHistory(t, Config{}, puts, 12<<10, inBursts)
	var delivered int64
	w.hub.cfg.AwaitTurn = func(context.Context) (func(), error) {
		if delivered == 0 && w.hub.readerBytes.Load() > 1<<20 {
			for _, cohorts := range w.hub.groups.cohorts {
				delivered = cohorts[0].pos.Load()
			}
			w.hub.compacted.Store(puts)
			for _, s := range w.shards {
				s.compacted = puts
			}
		}
		return func() {}, nil
	}
	events := replayHistory(t, w)
	require.EqualValues(t, delivered-1, events)
	got := w.streams["a"].got
	require.EqualValues(t, puts, got[len(got)-1].CompactRevision)
}

func TestCatchUpJoinsLiveGroupDuringSteadyWrites(t *testing.T) {
	w := worldWithHistory(t, Config{StreamBytes: 1 << 30}, 1000, 12<<10, scattered)
	w.sole = true
	require.NoError(t, w.stream("live").s.Create(t.Context(), createRequest(1, "00", fmt.Sprint(historyShards), 0)))
	w.dispatch()
	require.NoError(t, w.stream("late").s.Create(t.Context(), createRequest(1, "00", fmt.Sprint(historyShards), 2)))
	require.NotEmpty(t, w.hub.groups.cohorts)
	value := strings.Repeat("v", 12<<10)
	for step := 0; len(w.hub.groups.cohorts) > 0; step++ {
		require.Less(t, step, 500, "the watch stays behind")
		for range 2 {
			i := scattered(int(w.rev))
			w.write(w.rev+1, map[string]*string{fmt.Sprintf("%02d/new%d", i, w.rev): &value})
			w.apply(uint64(i+1), 1)
		}
		w.hub.live.drain(1000)
		w.collectRounds()
		w.hub.history.mu.Lock()
		if w.hub.history.mu.head < len(w.hub.history.mu.queue) {
			w.hub.history.runNextLocked()
		}
		w.hub.history.mu.Unlock()
	}
}

func TestCatchUpWithLittleMemoryNeedsNoExtraReads(t *testing.T) {
	reads := func(ringBytes int) (n int) {
		w := worldWithHistory(t, Config{RingBytes: ringBytes, StreamBytes: 1 << 30}, 1000, 12<<10, scattered)
		w.onRead = func() { n++ }
		replayHistory(t, w)
		return n
	}
	without := reads(1)
	for _, megabytes := range []int{2, 5, 8, 10} {
		require.LessOrEqual(t, reads(megabytes<<20), without, "%d MiB", megabytes)
	}
}

func TestCatchUpKeepsEventsOfOtherShardsWhenOneShardChanges(t *testing.T) {
	const puts = 2000
	w := worldWithHistory(t, Config{StreamBytes: 1 << 30}, puts, 12<<10, scattered)
	reads, steps := 0, 0
	w.onRead = func() { reads++ }
	w.hub.cfg.AwaitTurn = func(context.Context) (func(), error) {
		if steps++; steps%5 == 0 {
			w.closeReplica(1)
			w.openReplica(1, uint64(len(w.shards[1].log)))
		}
		return func() {}, nil
	}
	require.Equal(t, puts, replayHistory(t, w))
	require.Less(t, reads, puts/5)
}
