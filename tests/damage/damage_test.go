package damage

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

var (
	seed   = flag.Uint64("seed", 1, "determines what is corrupted, and where")
	rounds = flag.Int("rounds", len(Kinds), "number of corruptions")
)

// TestCorruptReplicaStoresAreRepairedWithoutDataLoss corrupts one replica's store after another, on
// running and on stopped members, while a client writes. No member may exit, no acknowledged write
// may be lost, and each member must keep serving all keys. In the end all replicas must be intact
// and identical.
func TestCorruptReplicaStoresAreRepairedWithoutDataLoss(t *testing.T) {
	if testing.Short() {
		t.Skip("a cluster of three for half a minute")
	}
	kvctl := testcluster.Kvctl.Path(t)
	// A low snapshot count makes the members flush often, so that there are SSTables to corrupt.
	c := testcluster.Start(t, cluster.Options{Members: 3, Args: []string{"--initial-split-keys=g,n,t", "--snapshot-count=50"}})
	w := newWriter(t, c)
	w.write(t, 600)
	writing, stop := context.WithCancel(t.Context())
	defer stop()
	background := load.New(writing)
	background.Loop(1, 10*time.Millisecond, func(_, _ int) error { return w.put(writing) })
	rng := rand.New(rand.NewPCG(*seed, 0))
	// Corrupt only one member throughout the test. Corruption can stay undetected until the data is
	// read, so corrupting a second member could damage two replicas of one shard.
	m := c.Members[rng.IntN(len(c.Members))]
	t.Logf("-seed=%d -rounds=%d: %s has a bad disk", *seed, *rounds, m.Name)
	testcluster.Eventually(t, func(context.Context) error {
		stores, err := Shards(m.DataDir)
		if err == nil && len(stores) == 0 {
			return errors.New("no store has been flushed yet")
		}
		return err
	})
	for i, at := range rng.Perm(*rounds) {
		k, began := Kinds[at%len(Kinds)], time.Now()
		running, owns := rng.IntN(3) == 0, rng.IntN(2) == 0
		if running {
			// Keep compactions from deleting the chosen file before it is corrupted.
			require.NoError(t, m.Pause())
		} else {
			require.NoError(t, m.Stop(testcluster.Context(t)))
		}
		stores, err := Shards(m.DataDir)
		require.NoError(t, err)
		require.NotEmpty(t, stores)
		s := stores[rng.IntN(len(stores))]
		require.NoError(t, s.Spoil(k, rng))
		if running {
			require.NoError(t, m.Resume())
			w.check(t, m)
			// Restart the member, because its reads so far may have come from memory instead of
			// from the corrupt files.
			require.NoError(t, m.Stop(testcluster.Context(t)))
		}
		require.NoError(t, m.Start())
		require.NoError(t, m.WaitReady(testcluster.Context(t)))
		if owns {
			// Try to make the member the shard's owner. Depending on timing, it finds the
			// corruption before or after the transfer.
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := c.Kvctl(ctx, kvctl, "shard", "transfer", fmt.Sprint(s.Shard), m.Name)
			cancel()
			t.Logf("transfer of shard %d: %v", s.Shard, err)
		}
		w.check(t, m)
		// Wait until the member has tried to open the store or its replacement.
		require.NoError(t, m.WaitLog(testcluster.Context(t), fmt.Sprintf(`"shard":%d,"replica":`, s.Shard)))
		waitRepaired(t, m)
		waitSettled(t, c, kvctl)
		t.Logf("%d: %s, shard %d, running %v: %v", i, k.Name, s.Shard, running, time.Since(began).Round(time.Millisecond))
	}
	stop()
	_ = background.Stop() // a write may fail while an owner changes
	for _, m := range c.Members {
		w.check(t, m)
	}
	waitConsistent(t, c, w.cli)
	waitRepaired(t, m)
	waitSettled(t, c, kvctl)
}

// waitRepaired waits until a member reports no damaged replica.
func waitRepaired(t *testing.T, m *cluster.Member) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error {
		n, err := probe.Metric(ctx, "kvd_damaged_replicas", m)
		if n != 0 {
			return fmt.Errorf("%v damaged replicas on %s", n, m.Name)
		}
		return err
	})
}

// waitSettled waits until each shard has three voting replicas and no operation in progress.
func waitSettled(t *testing.T, c *cluster.Cluster, kvctl string) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error {
		shards, err := c.Shards(ctx, kvctl)
		return errors.Join(err, probe.Settled(shards, 3))
	})
}

// waitConsistent waits until all members have the same hash. Hashing also finds corruption in data
// that no request has read.
func waitConsistent(t *testing.T, c *cluster.Cluster, cli *clientv3.Client) {
	t.Helper()
	testcluster.Eventually(t, func(ctx context.Context) error {
		r, err := cli.Get(ctx, "a")
		if err != nil {
			return err
		}
		return probe.SameHashes(ctx, cli, c.Endpoints(), r.Header.Revision)
	})
	alarms, err := cli.AlarmList(testcluster.Context(t))
	require.NoError(t, err)
	require.Empty(t, alarms.Alarms)
}

// writer records the acknowledged writes.
type writer struct {
	cli   *clientv3.Client
	each  map[*cluster.Member]*clientv3.Client
	mu    sync.Mutex
	n     int
	acked map[string]string
}

func newWriter(t *testing.T, c *cluster.Cluster) *writer {
	w := &writer{acked: map[string]string{}, each: map[*cluster.Member]*clientv3.Client{}}
	w.cli = testcluster.Client(t, c)
	for _, m := range c.Members {
		w.each[m] = testcluster.Client(t, c, m)
	}
	return w
}

// put writes a new key. Successive calls rotate through the four shards.
func (w *writer) put(ctx context.Context) error {
	w.n++
	key := fmt.Sprintf("%c%05d", "ahou"[w.n%4], w.n)
	value := strings.Repeat(key, 300)
	if _, err := w.cli.Put(ctx, key, value); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acked[key] = value
	return nil
}

func (w *writer) write(t *testing.T, n int) {
	for range n {
		require.NoError(t, w.put(testcluster.Context(t)))
	}
}

// check reads all keys through a member, both from its own replicas and from the owners. The member
// must be running, and must return every acknowledged write.
func (w *writer) check(t *testing.T, m *cluster.Member) {
	t.Helper()
	w.mu.Lock()
	want := maps.Clone(w.acked)
	w.mu.Unlock()
	for _, options := range [][]clientv3.OpOption{{clientv3.WithSerializable()}, nil} {
		testcluster.Eventually(t, func(ctx context.Context) error {
			if !m.Running() {
				t.Fatalf("%s has ended", m.Name)
			}
			r, err := w.each[m].Get(ctx, "a", append(options, clientv3.WithFromKey())...)
			if err != nil {
				return err
			}
			got := make(map[string]string, len(r.Kvs))
			for _, kv := range r.Kvs {
				got[string(kv.Key)] = string(kv.Value)
			}
			for k, v := range want {
				if got[k] != v {
					err := fmt.Errorf("%s has %d bytes at %s, not %d", k, len(got[k]), m.Name, len(v))
					if options == nil {
						t.Fatal(err)
					}
					return err // the member may lag
				}
			}
			return nil
		})
	}
}
