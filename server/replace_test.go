package server

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/version"
)

// startWithSlowCopies starts one member with 20 keys in two shards. Copies take four minutes until
// the returned function is called.
func startWithSlowCopies(t *testing.T) (c *testCluster, finishCopies func()) {
	c = startAtLevel(t, 1, version.Newest, "k10")
	t.Cleanup(func() { c.stop(0, 1) })
	cli, value := c.client(t, 0), make([]byte, 768<<10)
	for i := range 20 {
		_, _ = rand.Read(value) // never fails
		_, err := cli.Put(t.Context(), fmt.Sprintf("k%02d", i), string(value))
		require.NoError(t, err)
	}
	limit := func(rate string) {
		_, err := c.members[0].cluster.Operations.ChangeSetting(t.Context(), "copy-bytes-per-second", rate, false)
		require.NoError(t, err)
	}
	limit("64KiB")
	return c, func() { limit("0") }
}

// signals returns which of etcd's signals say that member 1 has caught up with member 0.
func (c *testCluster) signals(t *testing.T) (positive []string) {
	cli := c.client(t, 1)
	leader, err := cli.Status(t.Context(), c.clients[0])
	require.NoError(t, err)
	own, err := cli.Status(t.Context(), c.clients[1])
	require.NoError(t, err)
	note := func(name string, ok bool) {
		if ok {
			positive = append(positive, name)
		}
	}
	note("revision", own.Header.Revision >= leader.Header.Revision)
	note("index", own.RaftIndex >= leader.RaftIndex)
	note("no errors", len(own.Errors) == 0)
	for _, path := range []string{"/health", "/readyz"} {
		resp, err := (&http.Client{Timeout: time.Second}).Get(c.clients[1] + path)
		note(path, err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err = cli.Get(ctx, "health")
	note("endpoint health", err == nil)
	return positive
}

// startSlowRemoval starts replacing member 0 by member 1, and checks that no signal reports
// success.
func startSlowRemoval(t *testing.T) (c *testCluster, finishCopies func()) {
	c, finishCopies = startWithSlowCopies(t)
	c.grow(t, 0, false)
	c.startJoining(t, 1)
	require.Empty(t, c.signals(t))

	cli, old := c.client(t, 1), c.members[0].host.Identity.Member
	for repeats := 0; repeats < 2; {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		_, err := cli.MemberRemove(ctx, old)
		cancel()
		require.Error(t, err)
		require.NotErrorIs(t, err, rpctypes.ErrMemberNotFound)
		list, err := cli.MemberList(t.Context())
		require.NoError(t, err)
		require.Len(t, list.Members, 2)
		if c.members[1].cluster.Placement.View().Departs(old) {
			repeats++
		}
	}
	require.Empty(t, c.signals(t))
	return c, finishCopies
}

func TestRemovedMemberStaysListedWhileItHasTheOnlyCopy(t *testing.T) {
	t.Parallel()
	c, finishCopies := startSlowRemoval(t)
	cli := c.client(t, 1)
	finishCopies()
	require.Eventually(t, func() bool {
		list, err := cli.MemberList(t.Context())
		return err == nil && len(list.Members) == 1
	}, 2*time.Minute, 10*time.Millisecond)
	c.members[0].close()
	c.members[0] = nil
	requireAllKeys(t, cli)
}

func TestListedMemberRecoversIfItsSuccessorIsLost(t *testing.T) {
	t.Parallel()
	c, _ := startSlowRemoval(t)
	c.stop(0, 1)
	c.launch(t, []string{"--force-new-cluster"}, func(*config.Config) {}, 0)
	requireAllKeys(t, c.client(t, 0))
}

func requireAllKeys(t *testing.T, cli *clientv3.Client) {
	got, err := cli.Get(t.Context(), "k", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.EqualValues(t, 20, got.Count)
}

func TestLearnerIsPromotedOnlyWithItsData(t *testing.T) {
	t.Parallel()
	c, finishCopies := startWithSlowCopies(t)
	cli, first := c.client(t, 0), c.members[0].cluster
	learner := c.grow(t, 0, true)
	c.startJoining(t, 1)
	_, err := cli.MemberPromote(t.Context(), learner)
	require.ErrorIs(t, err, rpctypes.ErrMemberLearnerNotReady)
	require.Empty(t, c.signals(t))

	// A learner with replicas prevents no shard operation, and is not needed for quorum.
	finishCopies()
	c.awaitReplicas(t, 0, 2)
	_, _, err = first.Operations.Split(t.Context(), []byte("k15"))
	require.NoError(t, err)
	c.awaitReplicas(t, 0, 2)
	before, err := cli.Status(t.Context(), c.clients[0])
	require.NoError(t, err)
	_, err = first.Operations.Merge(t.Context(), clusterstate.FirstShard, 0, true)
	require.NoError(t, err)
	c.stop(1)
	_, err = cli.Put(t.Context(), "k00", "v")
	require.NoError(t, err)
	c.startJoining(t, 1)

	require.Eventually(t, func() bool {
		_, err := cli.MemberPromote(t.Context(), learner)
		return err == nil
	}, time.Minute, 10*time.Millisecond)
	for _, d := range first.Placement.Map().Live() {
		require.NotNil(t, d.VoterOn(learner))
	}
	// The members agree, although only one of them has been restarted since the merge.
	require.EventuallyWithT(t, func(ct *assert.CollectT) { assert.Len(ct, c.signals(t), 6) }, time.Minute, 10*time.Millisecond)
	after, err := cli.Status(t.Context(), c.clients[1])
	require.NoError(t, err)
	require.Greater(t, after.RaftIndex, before.RaftIndex)
}
