package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server"
	"github.com/kvd-io/kvd/version"
)

// restartableCluster runs the members m0, m1 and m2 in this process.
type restartableCluster struct {
	t                    *testing.T
	dirs, peers, clients [3]string
	members              [3]*server.Member
}

func startRestartableCluster(t *testing.T) *restartableCluster {
	c := &restartableCluster{t: t}
	for i := range c.members {
		c.dirs[i], c.peers[i], c.clients[i] = t.TempDir(), "http://"+testutil.LoopbackAddress(t), "http://"+testutil.LoopbackAddress(t)
	}
	t.Cleanup(func() { c.each([]int{0, 1, 2}, c.stop) })
	c.each([]int{0, 1, 2}, c.start)
	return c
}

func (c *restartableCluster) each(members []int, do func(int) error) {
	errs := make([]error, len(c.members))
	var wg sync.WaitGroup
	for _, i := range members {
		wg.Go(func() { errs[i] = do(i) })
	}
	wg.Wait()
	require.NoError(c.t, errors.Join(errs...))
}

func (c *restartableCluster) start(i int) error {
	inv, err := config.Parse([]string{
		"--name", fmt.Sprint("m", i), "--data-dir", c.dirs[i],
		"--initial-cluster", fmt.Sprintf("m0=%s,m1=%s,m2=%s", c.peers[0], c.peers[1], c.peers[2]),
		"--listen-peer-urls", c.peers[i], "--initial-advertise-peer-urls", c.peers[i],
		"--listen-client-urls", c.clients[i], "--advertise-client-urls", c.clients[i],
		"--unsafe-no-fsync", "--block-cache-bytes=16777216",
		"--bcrypt-cost=4", // with the race detector, the default cost takes seconds per login
	}, nil)
	if err != nil {
		return err
	}
	inv.Config.Logger = zaptest.NewLogger(c.t, zaptest.Level(zap.WarnLevel))
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	c.members[i], err = server.Start(ctx, inv.Config)
	return err
}

func (c *restartableCluster) stop(i int) error {
	if m := c.members[i]; m != nil {
		c.members[i] = nil
		m.Close()
	}
	return nil
}

// await repeats a command until it prints the text. It returns the output and the exit code.
func (c *restartableCluster) await(via int, text string, args ...string) (said string, code int) {
	c.t.Helper()
	require.EventuallyWithT(c.t, func(t *assert.CollectT) {
		out, errs, exit := kvctl(append([]string{"--endpoints", c.clients[via]}, args...)...)
		said, code = out+errs, exit
		assert.Contains(t, said, text, args)
	}, time.Minute, 100*time.Millisecond)
	return said, code
}

// The removed member has the only replica of the only shard, and the copy of that replica takes
// minutes. So the removal cannot finish, whether the member is running or down.
func TestMemberRemoveCancelKeepsAMemberOnceItIsRunning(t *testing.T) {
	c := startRestartableCluster(t)
	client, err := clientv3.New(clientv3.Config{Endpoints: c.clients[:], Logger: zap.NewNop()})
	require.NoError(t, err)
	defer client.Close()
	admin := kvdpb.NewShardAdminClient(client.ActiveConnection())
	eventually := func(what string, is func(*kvdpb.StatusResponse) bool) (s *kvdpb.StatusResponse) {
		require.Eventually(t, func() bool {
			s, err = admin.Status(t.Context(), &kvdpb.StatusRequest{})
			return err == nil && is(s)
		}, time.Minute, 50*time.Millisecond, what)
		return s
	}
	eventually("the level rises", func(s *kvdpb.StatusResponse) bool { return s.Level == uint32(version.Newest) })
	c.await(0, "replicas", "cluster", "settings", "set", "replicas", "1")
	var holder uint64
	require.Eventually(t, func() bool {
		list, err := admin.List(t.Context(), &kvdpb.ShardListRequest{})
		if err != nil || len(list.Shards[0].Replicas) != 1 {
			return false
		}
		holder = list.Shards[0].Replicas[0].MemberId
		return true
	}, time.Minute, 50*time.Millisecond)
	members, err := client.MemberList(t.Context())
	require.NoError(t, err)
	var name string
	for _, m := range members.Members {
		if m.ID == holder {
			name = m.Name
		}
	}
	leaving := slices.Index([]string{"m0", "m1", "m2"}, name)
	via := (leaving + 1) % len(c.members)
	client.SetEndpoints(c.clients[via])

	value := make([]byte, 1<<20)
	for i := range 16 {
		_, _ = rand.Read(value) // never fails
		_, err := client.Put(t.Context(), fmt.Sprint("k", i), string(value))
		require.NoError(t, err)
	}
	c.await(via, "copy-bytes-per-second", "cluster", "settings", "set", "copy-bytes-per-second", "64KiB")
	remove := func() {
		c.await(via, "keep the member running while", "--command-timeout=2s", "member", "remove", name)
	}
	cancel := func(member string) (string, int) { return c.await(via, "", "member", "remove", "--cancel", member) }
	stays := fmt.Sprintf("member %x stays in the cluster", holder)

	remove()
	for range 2 { // the command can be repeated
		said, code := cancel(name)
		require.Zero(t, code, said)
		require.Contains(t, said, stays)
	}
	eventually("the removal is canceled", func(s *kvdpb.StatusResponse) bool { return len(s.Removals) == 0 })
	said, code := cancel("cafe")
	require.NotZero(t, code)
	require.Contains(t, said, "not found")

	remove()
	require.NoError(t, c.stop(leaving))
	eventually("the member is down", func(s *kvdpb.StatusResponse) bool { return len(s.Removals) == 1 && s.Removals[0].Down })
	said, code = cancel(name)
	require.NotZero(t, code)
	require.Contains(t, said, "the member is down. Start it and try again")

	require.NoError(t, c.start(leaving))
	_, code = c.await(via, stays, "member", "remove", "--cancel", name)
	require.Zero(t, code)
	eventually("the member is back", func(s *kvdpb.StatusResponse) bool { return len(s.Removals) == 0 && len(s.Members) == 3 })
	got, err := client.Get(t.Context(), "k", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.EqualValues(t, 16, got.Count)
}

// Without repair, a removed member keeps its replicas, so its peers still accept its connections.
func TestRestartedMemberSaysThatItWasRemoved(t *testing.T) {
	c := startRestartableCluster(t)
	c.await(0, fmt.Sprintf(`"level":%d`, version.Newest), "status", "-w", "json")
	c.await(0, "repair", "cluster", "settings", "set", "repair", "off")
	require.NoError(t, c.stop(2))
	c.await(0, "there is no member", "member", "remove", "m2") // repeated until it has succeeded
	c.await(0, "down, being removed", "status")

	var starting sync.WaitGroup
	t.Cleanup(starting.Wait)
	starting.Go(func() { _ = c.start(2) }) // the member never becomes ready
	c.await(2, "m2 was removed from the cluster", "status")
}
