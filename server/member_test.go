package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/host"
)

// testCluster is a cluster whose members run in this process.
type testCluster struct {
	dir, initial   string
	peers, clients []string
	members        []*Member
}

// freeURL returns a URL with an unused port.
func freeURL(t testing.TB) string { return "http://" + testutil.LoopbackAddress(t) }

func newCluster(t testing.TB, n int) *testCluster {
	c := &testCluster{dir: t.TempDir(), members: make([]*Member, n)}
	var initial []string
	for i := range n {
		c.peers = append(c.peers, freeURL(t))
		c.clients = append(c.clients, freeURL(t))
		initial = append(initial, fmt.Sprintf("m%d=%s", i, c.peers[i]))
	}
	c.initial = strings.Join(initial, ",")
	return c
}

func (c *testCluster) config(t testing.TB, i int, more ...string) *config.Config {
	name := fmt.Sprintf("m%d", i)
	args := []string{
		"--name", name, "--data-dir", filepath.Join(c.dir, name), "--initial-cluster", c.initial,
		"--listen-peer-urls", c.peers[i], "--initial-advertise-peer-urls", c.peers[i],
		"--listen-client-urls", c.clients[i], "--advertise-client-urls", c.clients[i],
		"--unsafe-no-fsync", "--block-cache-bytes=16777216",
		"--bcrypt-cost=4", // with the race detector, the default cost takes seconds per login
		// A long timeout avoids failovers on a busy machine. They would skip revisions, which these
		// tests do not expect.
		"--election-timeout=5000",
	}
	inv, err := config.Parse(append(args, more...), nil)
	require.NoError(t, err)
	inv.Config.Logger = zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel)).Named(name)
	return inv.Config
}

// start starts the given members concurrently.
func (c *testCluster) start(t *testing.T, which ...int) {
	c.startWith(t, func(*config.Config) {}, which...)
}

// startWith is like start, but calls adjust on each member's configuration first.
func (c *testCluster) startWith(t *testing.T, adjust func(*config.Config), which ...int) {
	c.launch(t, nil, adjust, which...)
}

// startSelf starts members that find the cluster through --join.
func (c *testCluster) startSelf(t *testing.T, which ...int) {
	c.launch(t, []string{"--join=" + strings.Join(c.peers, ",")}, func(*config.Config) {}, which...)
}

// startJoining starts a member that was added before.
func (c *testCluster) startJoining(t *testing.T, i int) {
	c.launch(t, []string{"--initial-cluster-state=" + config.StateExisting}, func(*config.Config) {}, i)
}

func (c *testCluster) launch(t *testing.T, flags []string, adjust func(*config.Config), which ...int) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var wg sync.WaitGroup
	for _, i := range which {
		cfg := c.config(t, i, flags...)
		adjust(cfg)
		wg.Go(func() {
			var err error
			if c.members[i], err = Start(ctx, cfg); err != nil {
				t.Errorf("start member %d: %v", i, err)
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
}

// stop stops the given members concurrently.
func (c *testCluster) stop(which ...int) {
	var wg sync.WaitGroup
	for _, i := range which {
		if c.members[i] == nil {
			continue
		}
		wg.Go(func() {
			c.members[i].Close()
			c.members[i] = nil
		})
	}
	wg.Wait()
}

func (c *testCluster) client(t *testing.T, i int) *clientv3.Client {
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{c.clients[i]}, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = cli.Close() })
	return cli
}

func TestSingleMemberKeepsStateAcrossRestart(t *testing.T) {
	c := newCluster(t, 1)
	defer c.stop(0)
	for round := range 3 {
		c.start(t, 0)
		cli := c.client(t, 0)
		resp, err := cli.Put(t.Context(), "k", fmt.Sprint(round))
		require.NoError(t, err)
		require.EqualValues(t, round+2, resp.Header.Revision, "a clean restart skips no revision")
		got, err := cli.Get(t.Context(), "k", clientv3.WithRev(2))
		require.NoError(t, err)
		require.Equal(t, "0", string(got.Kvs[0].Value))
		c.stop(0)
	}
}

// A single member releases all its shards concurrently at shutdown, although no member can take
// them over.
func TestShutdownReleasesShardsConcurrently(t *testing.T) {
	c := newCluster(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for round := range 2 {
		m, err := Start(ctx, c.config(t, 0, "--initial-split-keys=b,c,d,e,f,g,h"))
		require.NoError(t, err)
		resp, err := c.client(t, 0).Put(ctx, "k", "v")
		m.Close()
		require.NoError(t, err)
		require.EqualValues(t, round+2, resp.Header.Revision, "every shard was released, so no revision is skipped")
	}
}

// Concurrent splits run one after another. Each must succeed even if an earlier split has moved its
// key to another shard.
func TestConcurrentSplitsAllSucceed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	defer c.stop(0)
	c.start(t, 0)
	keys := []string{"a", "b", "c", "d"}
	results := make(chan error, len(keys))
	for _, key := range keys {
		go func() {
			_, _, err := c.members[0].cluster.Router.Split(t.Context(), []byte(key))
			results <- err
		}()
	}
	for range keys {
		require.NoError(t, <-results)
	}
	require.Len(t, c.members[0].cluster.Placement.Map().Live(), len(keys)+1)
}

func TestThreeMembersServeTheSameData(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	all := []int{0, 1, 2}
	defer c.stop(all...)
	c.start(t, all...)
	revision := int64(1)
	put := func(i int, key, value string) {
		t.Helper()
		resp, err := c.client(t, i).Put(t.Context(), key, value)
		require.NoError(t, err)
		revision++
		require.Equal(t, revision, resp.Header.Revision, "revisions are dense")
	}
	watch := c.client(t, 1).Watch(t.Context(), "k", clientv3.WithPrefix(), clientv3.WithRev(2))
	for i := range 9 {
		put(i%3, fmt.Sprintf("k%d", i), "before")
	}
	for _, key := range []string{"k3", "k6"} {
		_, right, err := c.members[0].cluster.Router.Split(t.Context(), []byte(key))
		require.NoError(t, err)
		require.Equal(t, keyspace.User([]byte(key)), right.Start)
	}
	for i := range 9 {
		put(i%3, fmt.Sprintf("k%d", i), "after")
	}
	for i := range 3 {
		cli := c.client(t, i)
		for rev, value := range map[int64]string{10: "before", revision: "after"} {
			got, err := cli.Get(t.Context(), "k", clientv3.WithPrefix(), clientv3.WithRev(rev))
			require.NoError(t, err)
			require.Len(t, got.Kvs, 9)
			for _, kv := range got.Kvs {
				require.Equal(t, value, string(kv.Value))
			}
		}
	}
	next := int64(2)
	for next <= revision {
		resp, ok := <-watch
		require.True(t, ok)
		require.NoError(t, resp.Err())
		for _, e := range resp.Events {
			require.Equal(t, next, e.Kv.ModRevision, "every event once, in order")
			next++
		}
	}

	// Restart the members one at a time, and then all at once.
	for i := range 3 {
		c.stop(i)
		c.start(t, i)
		put((i+1)%3, "k4", "rolling")
	}
	c.stop(all...)
	c.start(t, all...)
	put(2, "k5", "back")
	got, err := c.client(t, 0).Get(t.Context(), "", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.EqualValues(t, 9, got.Count)
	infos, _, err := c.members[1].cluster.Router.Shards(t.Context())
	require.NoError(t, err)
	require.Len(t, infos, 3)
}

func TestStartStopsWhenContextEnds(t *testing.T) {
	c := newCluster(t, 3)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := Start(ctx, c.config(t, 0))
	require.ErrorIs(t, err, context.DeadlineExceeded, "one of three is no cluster")
	// The failed start has released its ports and the lock on the data directory.
	one := newCluster(t, 1)
	one.peers[0], one.clients[0] = c.peers[0], c.clients[0]
	one.initial = "m0=" + one.peers[0]
	defer one.stop(0)
	one.start(t, 0)
}

func TestStartFailsIfDataDirOrPortIsInUse(t *testing.T) {
	c := newCluster(t, 1)
	defer c.stop(0)
	c.start(t, 0)
	_, err := Start(t.Context(), c.config(t, 0))
	require.ErrorContains(t, err, "in use by another process")

	other := newCluster(t, 1)
	other.peers[0] = c.peers[0]
	other.initial = "m0=" + other.peers[0]
	_, err = Start(t.Context(), other.config(t, 0))
	var op *net.OpError
	require.True(t, errors.As(err, &op), "a port in use: %v", err)
}

func TestRequestsFailAfterClose(t *testing.T) {
	c := newCluster(t, 1)
	c.start(t, 0)
	r := c.members[0].cluster.Router
	c.stop(0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := r.Put(ctx, &pb.PutRequest{Key: []byte("k")})
	require.Error(t, err)
	require.NoError(t, ctx.Err(), "it did not have to wait for its deadline")
}

// Raft dials peers before the components that handle a lost connection exist. Losing a connection
// at that point must not crash the member.
func TestPeerConnectionLostDuringStartupDoesNotCrashMember(t *testing.T) {
	c := newCluster(t, 2)
	var hosts []*host.Host
	for i := range 2 {
		h, err := host.Open(t.Context(), c.config(t, i), func(error) {})
		require.NoError(t, err)
		t.Cleanup(h.Close)
		opened, err := cluster.Open(h, cluster.HostOptions(h))
		require.NoError(t, err)
		t.Cleanup(opened.Close)
		hosts = append(hosts, h)
	}
	other := hosts[0].Identity.Member
	connected := func() bool {
		return slices.ContainsFunc(hosts[1].Mesh.Peers(), func(p peer.Status) bool { return p.Member == other && p.Connected })
	}
	hosts[0].Mesh.Handle(peer.ChannelRequest, func(uint64, []byte) {})
	require.NoError(t, hosts[0].Mesh.Start())
	require.Eventually(t, func() bool {
		_ = hosts[1].Mesh.Send(other, peer.ChannelRequest, []byte{0})
		return connected()
	}, time.Minute, 10*time.Millisecond)
	hosts[0].Mesh.Close()
	require.Eventually(t, func() bool { return !connected() }, time.Minute, 10*time.Millisecond)
}

// A member can be renamed, whether its bootstrap flags are unchanged, updated or stale. It must not
// start with another member's data directory.
func TestRenamedMemberKeepsItsDataDirectory(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	defer c.stop(0)
	c.start(t, 0)
	_, err := c.client(t, 0).Put(t.Context(), "k", "v")
	require.NoError(t, err)
	entries, err := os.ReadDir(c.members[0].host.Config.DataDir)
	require.NoError(t, err)
	for _, e := range entries {
		require.True(t, datadir.Owns(e.Name()), e.Name())
	}
	c.stop(0)
	stale := "new=" + c.peers[0] + ",other=" + freeURL(t)
	for _, initial := range []string{c.initial, "new=" + c.peers[0], stale} {
		c.startWith(t, func(cfg *config.Config) { cfg.Name, cfg.InitialCluster = "new", initial }, 0)
		got, err := c.client(t, 0).Get(t.Context(), "k")
		require.NoError(t, err)
		require.Equal(t, "v", string(got.Kvs[0].Value))
		list, err := c.client(t, 0).MemberList(t.Context())
		require.NoError(t, err)
		require.Equal(t, "new", list.Members[0].Name)
		c.stop(0)
	}

	stranger := newCluster(t, 1)
	cfg := stranger.config(t, 0)
	cfg.DataDir, cfg.Name, cfg.InitialCluster = c.config(t, 0).DataDir, "stranger", "stranger="+stranger.peers[0]
	_, err = Start(t.Context(), cfg)
	require.ErrorContains(t, err, `belongs to member "new"`)
}

func TestMaxWriteBytesMatchesRaftLogLimit(t *testing.T) {
	require.Equal(t, multiraft.MaxCommand, config.MaxWriteBytes)
}
