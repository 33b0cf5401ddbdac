package server

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// grow adds a member to the cluster through member via, and returns its id. It
// does not start it.
func (c *testCluster) grow(t *testing.T, via int, learner bool) (id uint64) {
	t.Helper()
	i := len(c.members)
	c.peers = append(c.peers, freeURL(t))
	c.clients = append(c.clients, freeURL(t))
	c.members = append(c.members, nil)
	c.initial = strings.Join([]string{c.initial, fmt.Sprintf("m%d=%s", i, c.peers[i])}, ",")
	cli := c.client(t, via)
	add := cli.MemberAdd
	if learner {
		add = cli.MemberAddAsLearner
	}
	require.Eventually(t, func() bool {
		resp, err := add(t.Context(), []string{c.peers[i]})
		if err != nil {
			if !strings.Contains(err.Error(), "rpc not supported for learner") { // it has not applied its promotion yet
				require.ErrorIs(t, err, rpctypes.ErrUnhealthy)
			}
			return false
		}
		id = resp.Member.ID
		require.Empty(t, resp.Member.Name)
		require.Len(t, resp.Members, len(strings.Split(c.initial, ",")))
		return true
	}, time.Minute, 200*time.Millisecond)
	return id
}

func TestMembersAreAddedAndRemoved(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	defer func() { c.stop(0, 1, 2) }()
	c.start(t, 0)
	cli := c.client(t, 0)
	for i := range 10 {
		_, err := cli.Put(t.Context(), fmt.Sprint("k", i), "v")
		require.NoError(t, err)
	}
	_, err := cli.MemberRemove(t.Context(), c.members[0].host.Identity.Member)
	require.ErrorIs(t, err, rpctypes.ErrMemberNotEnoughStarted, "the last member stays")
	_, err = cli.MemberAdd(t.Context(), []string{c.peers[0]})
	require.ErrorIs(t, err, rpctypes.ErrPeerURLExist)
	_, err = cli.MemberRemove(t.Context(), 77)
	require.ErrorIs(t, err, rpctypes.ErrMemberNotFound)

	second := c.grow(t, 0, true)
	_, err = cli.MemberAddAsLearner(t.Context(), []string{"http://127.0.0.1:1"})
	require.ErrorIs(t, err, rpctypes.ErrTooManyLearners)
	_, err = cli.MemberPromote(t.Context(), second)
	require.ErrorIs(t, err, rpctypes.ErrMemberLearnerNotReady)
	c.startJoining(t, 1)
	_, err = c.client(t, 1).Put(t.Context(), "k", "v")
	require.ErrorContains(t, err, "rpc not supported for learner")
	got, err := c.client(t, 1).Get(t.Context(), "k3", clientv3.WithSerializable())
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	_, err = cli.MemberPromote(t.Context(), second)
	require.NoError(t, err)
	_, err = cli.MemberPromote(t.Context(), second)
	require.ErrorIs(t, err, rpctypes.ErrMemberNotLearner)
	c.grow(t, 1, false)
	_, err = cli.MemberAdd(t.Context(), []string{"http://127.0.0.1:1"})
	require.Error(t, err, "one of three was not started yet")
	c.startJoining(t, 2)
	for i := range 3 {
		list, err := c.client(t, i).MemberList(t.Context())
		require.NoError(t, err)
		require.Len(t, list.Members, 3)
		_, err = c.client(t, i).Put(t.Context(), fmt.Sprint("k", i), "grown")
		require.NoError(t, err)
	}
	c.awaitVoters(t, 0, 3)
	c.awaitReplicas(t, 0, 3)

	// A restarted member takes its state from the data directory, regardless of the flags.
	c.stop(1)
	c.startJoining(t, 1)
	_, err = c.client(t, 1).Put(t.Context(), "k1", "again")
	require.NoError(t, err)

	// A new address takes effect while the member is down.
	c.stop(1)
	c.peers[1] = freeURL(t)
	_, err = cli.MemberUpdate(t.Context(), second, []string{c.peers[1]})
	require.NoError(t, err)
	c.startJoining(t, 1)
	_, err = c.client(t, 1).Put(t.Context(), "k1", "moved")
	require.NoError(t, err)

	// Remove the first member, which runs the sequencer and owns all shards.
	gone := c.members[0]
	require.Eventually(t, func() bool {
		_, err = c.client(t, 2).MemberRemove(t.Context(), gone.host.Identity.Member)
		// The member that has just restarted is needed until its replica has caught up.
		if err != nil && !strings.Contains(err.Error(), "m0 must not be removed") {
			require.ErrorIs(t, err, rpctypes.ErrUnhealthy)
		}
		return err == nil
	}, time.Minute, 200*time.Millisecond)
	select {
	case err := <-gone.Stopped():
		require.True(t, Removed(err), "%v", err)
	case <-time.After(time.Minute):
		t.Fatal("the removed member goes on")
	}
	c.stop(0)
	for i := 1; i < 3; i++ {
		got, err := c.client(t, i).Get(t.Context(), "k", clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, got.Kvs, 10)
		list, err := c.client(t, i).MemberList(t.Context())
		require.NoError(t, err)
		require.Len(t, list.Members, 2)
	}

	// The removed member cannot restart, and its error gives the reason.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = Start(ctx, c.config(t, 0, "--initial-cluster-state=existing"))
	require.True(t, Removed(err), "%v", err)
	// A process that takes a member's place with an empty data directory is rejected too.
	cfg := c.config(t, 1, "--initial-cluster-state=existing")
	cfg.DataDir = filepath.Join(c.dir, "fresh")
	cfg.InitialCluster = fmt.Sprintf("m1=%s,m2=%s", c.peers[1], c.peers[2])
	_, err = Start(ctx, cfg)
	require.ErrorContains(t, err, "has already been bootstrapped")
}

// awaitVoters waits until the placement group has want voters.
func (c *testCluster) awaitVoters(t *testing.T, i, want int) {
	t.Helper()
	require.Eventually(t, func() bool {
		g, err := c.members[i].host.Raft.Membership(t.Context(), 1)
		return err == nil && len(g.Voters) == want
	}, time.Minute, 50*time.Millisecond)
}

// awaitReplicas waits until every shard has want replicas, none of which is joining or leaving.
func (c *testCluster) awaitReplicas(t *testing.T, i, want int) {
	t.Helper()
	require.Eventually(t, func() bool {
		return !slices.ContainsFunc(c.members[i].cluster.Placement.Map().Live(), func(d *kvdpb.Descriptor) bool {
			return len(d.Replicas) != want || d.Changing() != nil
		})
	}, time.Minute, 50*time.Millisecond)
}

// Any member of a new cluster can be replaced, including the member with the highest ID.
func TestMemberWithHighestIDCanBeReplaced(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.start(t, 0, 1, 2)
	defer func() {
		for i := range c.members {
			c.stop(i)
		}
	}()
	highest := 0
	for i, m := range c.members {
		if m.host.Identity.Member > c.members[highest].host.Identity.Member {
			highest = i
		}
	}
	gone, stays := c.members[highest], (highest+1)%3
	require.Eventually(t, func() bool {
		_, err := c.client(t, stays).MemberRemove(t.Context(), gone.host.Identity.Member)
		return err == nil
	}, time.Minute, 200*time.Millisecond)
	select {
	case err := <-gone.Stopped():
		require.True(t, Removed(err), "%v", err)
	case <-time.After(time.Minute):
		t.Fatal("the removed member goes on")
	}
	var left []string
	for _, m := range strings.Split(c.initial, ",") {
		if !strings.HasPrefix(m, fmt.Sprintf("m%d=", highest)) {
			left = append(left, m)
		}
	}
	c.initial = strings.Join(left, ",")
	c.grow(t, stays, false)
	c.startJoining(t, 3)
	c.awaitVoters(t, stays, 3)
	_, err := c.client(t, 3).Put(t.Context(), "k", "v")
	require.NoError(t, err)
}
