package server

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Members join concurrently without `member add`, and become voters. A member that has lost its
// data directory can join again after it was removed.
func TestMembersJoinWithoutMemberAdd(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	for range 2 {
		c.peers, c.clients = append(c.peers, freeURL(t)), append(c.clients, freeURL(t))
		c.members = append(c.members, nil)
	}
	defer c.stop(0, 1, 2)
	c.startSelf(t, 0)
	c.startSelf(t, 1, 2)
	allVote := func(via int) *clientv3.MemberListResponse {
		var list *clientv3.MemberListResponse
		require.Eventually(t, func() bool {
			var err error
			if list, err = c.client(t, via).MemberList(t.Context()); err != nil || len(list.Members) != 3 {
				return false
			}
			return !slices.ContainsFunc(list.Members, func(m *pb.Member) bool { return m.IsLearner || m.Name == "" })
		}, time.Minute, 100*time.Millisecond)
		return list
	}
	allVote(0)
	for i := range 3 {
		_, err := c.client(t, i).Put(t.Context(), fmt.Sprint("k", i), "v")
		require.NoError(t, err)
	}
	c.awaitVoters(t, 0, 3)
	c.awaitReplicas(t, 0, 3)

	c.stop(2)
	c.startSelf(t, 2)

	// The first member loses its data directory.
	lost := c.members[0].host.Identity.Member
	c.stop(0)
	require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "m0")))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var err error
	c.members[0], err = Start(ctx, c.config(t, 0, "--join="+c.peers[1]))
	require.ErrorContains(t, err, "has already been bootstrapped and its data directory is gone")
	require.Eventually(t, func() bool {
		_, err := c.client(t, 1).MemberRemove(t.Context(), lost)
		return err == nil
	}, time.Minute, 200*time.Millisecond)
	c.startSelf(t, 0)
	for _, m := range allVote(1).Members {
		require.NotEqual(t, lost, m.ID)
	}
	got, err := c.client(t, 0).Get(t.Context(), "k", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, got.Kvs, 3)
}

// An initial member may start after the others have bootstrapped the cluster, as the last of three
// pods does.
func TestInitialMemberCanStartAfterClusterIsBootstrapped(t *testing.T) {
	t.Parallel()
	for name, state := range map[string]string{"with the flags of the others": "new", "as to a cluster that exists": "existing"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t, 3)
			defer c.stop(0, 1, 2)
			c.startSelf(t, 0, 1)
			_, err := c.client(t, 0).Put(t.Context(), "k", "v")
			require.NoError(t, err)

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			start := func(more ...string) (*Member, error) {
				return Start(ctx, c.config(t, 2, append(more, "--join="+strings.Join(c.peers, ","), "--initial-cluster-state="+state)...))
			}
			for _, wrong := range []string{"--initial-cluster-token=other", "--initial-cluster=m0=" + c.peers[0]} {
				_, err = start(wrong)
				require.ErrorContains(t, err, "has never run, but these flags do not match that bootstrap", wrong)
			}
			for range 2 {
				c.stop(2)
				c.members[2], err = start()
				require.NoError(t, err)
			}
			c.stop(0)
			got, err := c.client(t, 2).Get(ctx, "k")
			require.NoError(t, err, "it is part of the majority")
			require.Len(t, got.Kvs, 1)
		})
	}
}

// An initial member that was removed and added again uses its new identity, not its original one.
func TestReaddedInitialMemberUsesItsNewMemberID(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	defer c.stop(0, 1, 2)
	c.startSelf(t, 0, 1, 2)
	lost, cli := c.members[2].host.Identity.Member, c.client(t, 0)
	c.stop(2)
	require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "m2")))
	require.Eventually(t, func() bool {
		_, err := cli.MemberRemove(t.Context(), lost)
		return err == nil
	}, time.Minute, 200*time.Millisecond)
	var added *clientv3.MemberAddResponse
	require.Eventually(t, func() (ok bool) {
		var err error
		added, err = cli.MemberAddAsLearner(t.Context(), c.peers[2:])
		return err == nil
	}, time.Minute, 200*time.Millisecond)
	c.startSelf(t, 2)
	require.Equal(t, added.Member.ID, c.members[2].host.Identity.Member)
}

// A member that cannot start on its machine does not add itself to the cluster.
func TestMemberWithLocalProblemDoesNotJoin(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.peers, c.clients = append(c.peers, freeURL(t)), append(c.clients, freeURL(t))
	defer c.stop(0)
	c.startSelf(t, 0)
	cli := c.client(t, 0)
	for flag, want := range map[string]string{
		"--auth-token=jwt,sign-method=HS256,priv-key=" + filepath.Join(c.dir, "missing"): "no such file",
		"--listen-peer-urls=" + c.peers[0]:                                               "address already in use",
		"--listen-client-urls=" + c.clients[0]:                                           "address already in use",
		"--listen-metrics-urls=" + c.clients[0]:                                          "address already in use",
	} {
		_, err := Start(t.Context(), c.config(t, 1, "--join="+c.peers[0], flag))
		require.ErrorContains(t, err, want, flag)
		list, err := cli.MemberList(t.Context())
		require.NoError(t, err)
		require.Len(t, list.Members, 1, flag)
	}
}

// A member fails immediately if --join lists only its own URLs.
func TestJoinWithOnlyOwnURLFails(t *testing.T) {
	c := newCluster(t, 1)
	cfg := c.config(t, 0, "--join="+c.peers[0], "--initial-cluster=other="+freeURL(t))
	_, err := Start(t.Context(), cfg)
	require.ErrorContains(t, err, "--join lists only this member's own URLs")
}
