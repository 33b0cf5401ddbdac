package watch

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// sharedLink divides a bandwidth among the concurrent reads of history, and counts their bytes.
type sharedLink struct {
	bytesPerSecond int64 // 0 means unlimited
	roundTrip      time.Duration
	sent, senders  atomic.Int64
}

func (l *sharedLink) intercept(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	timeutil.Sleep(s.Context(), l.roundTrip)
	return handle(srv, linkStream{s, l})
}

type linkStream struct {
	grpc.ServerStream
	link *sharedLink
}

func (s linkStream) SendMsg(m any) error {
	const ticksPerSecond = 50
	if chunk, ok := m.(*kvdpb.FeedChunk); ok && len(chunk.Events) > 0 {
		l, left := s.link, int64(proto.Size(chunk))
		l.sent.Add(left)
		l.senders.Add(1)
		defer l.senders.Add(-1)
		for l.bytesPerSecond > 0 && left > 0 && timeutil.Sleep(s.Context(), time.Second/ticksPerSecond) {
			left -= l.bytesPerSecond / ticksPerSecond / l.senders.Load()
		}
	}
	return s.ServerStream.SendMsg(m)
}

// The times in this test are virtual.
func TestCatchUpFromAnotherMemberIsQuickAndReadsLittleTwice(t *testing.T) {
	const tenantRing = 2 << 20
	for name, x := range map[string]struct {
		shards, puts, valueBytes, ringBytes int
		shardOf                             func(put int) int
		bytesPerSecond                      int64
		roundTrip, within                   time.Duration
	}{
		"distant member": {
			shards: historyShards, puts: 3000, valueBytes: 12 << 10, shardOf: scattered,
			roundTrip: 80 * time.Millisecond, within: 8 * time.Second,
		},
		"many shards": {
			shards: 300, puts: 600, valueBytes: 1000, shardOf: func(put int) int { return put % 300 },
			roundTrip: 80 * time.Millisecond, within: 8 * time.Second,
		},
		"tenant with bursts": {
			shards: 32, puts: 640, valueBytes: 12 << 10, ringBytes: tenantRing, shardOf: func(put int) int { return put / 20 },
			roundTrip: time.Millisecond, within: 8 * time.Second,
		},
		"tenant with large values on a slow link": {
			shards: 32, puts: 32, valueBytes: 1 << 20, ringBytes: tenantRing, shardOf: func(put int) int { return maxBatchSize + put/2 },
			bytesPerSecond: 1250000, roundTrip: time.Millisecond, within: 55 * time.Second,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				link := &sharedLink{bytesPerSecond: x.bytesPerSecond, roundTrip: x.roundTrip}
				c := newCluster(t, Config{StreamBytes: 1 << 30, RingBytes: x.ringBytes}, grpc.StreamInterceptor(link.intercept))
				defer c.close()
				c.reliable = true
				for i := range x.shards {
					c.addShard(uint64(i+1), fmt.Sprintf("%03d", i), fmt.Sprintf("%03d", i+1))
				}
				value, last := strings.Repeat("v", x.valueBytes), int64(0)
				for i := range x.puts {
					last = c.write(map[string]*string{fmt.Sprintf("%03d/%d", x.shardOf(i), i): &value})
				}
				time.Sleep(time.Second) // lets the replicas apply the writes
				began := time.Now()
				c.finish(c.watch(c.far, "000", fmt.Sprintf("%03d", x.shards), 2, false, false), last)
				took, traffic := time.Since(began), float64(link.sent.Load())/float64(x.puts*x.valueBytes)
				t.Logf("took %v, and sent each event %.2f times", took, traffic)
				require.Less(t, took, x.within)
				require.Less(t, traffic, 2.0)
			})
		})
	}
}

const (
	updateShards, updates, updateBytes = 8, 1500, 12 << 10
	updateRoundTrip                    = 10 * time.Millisecond
)

// withUpdates calls story with a cluster whose history overwrites a few keys in each shard.
func withUpdates(t *testing.T, story func(t *testing.T, c *cluster, link *sharedLink, last int64)) {
	synctest.Test(t, func(t *testing.T) {
		link := &sharedLink{roundTrip: updateRoundTrip}
		c := newCluster(t, Config{}, grpc.StreamInterceptor(link.intercept))
		defer c.close()
		c.reliable = true
		for i := range updateShards {
			c.addShard(uint64(i+1), fmt.Sprint(i), fmt.Sprint(i+1))
		}
		value, last := strings.Repeat("v", updateBytes), int64(0)
		for i := range updates {
			last = c.write(map[string]*string{fmt.Sprintf("%d/%d", scattered(i)%updateShards, i%3): &value})
		}
		time.Sleep(time.Second) // lets the replicas apply the writes
		story(t, c, link, last)
	})
}

func TestSlowInnerStreamReadsEachEventOnceWithoutPreviousValue(t *testing.T) {
	withUpdates(t, func(t *testing.T, c *cluster, link *sharedLink, last int64) {
		pause := func() {
			require.LessOrEqual(t, c.far.readerBytes.Load(), int64(defaultRingBytes/oneReaderDivisor))
			time.Sleep(5 * updateRoundTrip)
		}
		c.finish(c.watchOn(c.far.NewInnerStream(), "0", "8", 2, false, pause), last)
		require.InDelta(t, 1, float64(link.sent.Load())/(updates*updateBytes), 0.05)
	})
}

func TestPausedCatchUpEndsWithItsStream(t *testing.T) {
	withUpdates(t, func(t *testing.T, c *cluster, _ *sharedLink, _ int64) {
		s := c.far.NewInnerStream()
		require.NoError(t, s.Create(t.Context(), createRequest(1, "0", "8", 2)))
		time.Sleep(time.Second)
		require.NotZero(t, c.far.readerBytes.Load())
		s.Close()
		synctest.Wait()
		require.Zero(t, c.far.readerBytes.Load())
	})
}

// A watcher that joins a paused group neither waits for the group's first watcher, nor gets the
// events that were read for it if they are too old or lack previous values.
func TestWatcherJoinsPausedCatchUp(t *testing.T) {
	for ahead, prev := range map[int64]bool{1: true, 250: false} {
		withUpdates(t, func(t *testing.T, c *cluster, _ *sharedLink, last int64) {
			resume := make(chan struct{})
			first := c.watchOn(c.far.NewInnerStream(), "0", "8", 2, false, func() { <-resume })
			time.Sleep(time.Second)
			c.far.groups.Lock()
			pos := c.far.groups.cohorts[keyOf(first.span)][0].pos.Load()
			c.far.groups.Unlock()
			c.finish(c.watch(c.far, "0", "8", pos+ahead, prev, false), last)
			close(resume)
			c.finish(first, last)
		})
	}
}
