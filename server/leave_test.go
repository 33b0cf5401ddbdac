package server

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/server/joining"
)

// The cluster scales from three members to one and back, as with `kubectl scale`. Two members leave
// concurrently, and later rejoin with their old data directories.
func TestMembersLeaveAndRejoin(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	defer func() { c.stop(0, 1, 2) }()
	c.start(t, 0, 1, 2)
	c.awaitVoters(t, 0, 3)
	for i := range 20 {
		_, err := c.client(t, i%3).Put(t.Context(), fmt.Sprint("k", i), "v")
		require.NoError(t, err)
	}
	before := []uint64{c.members[1].host.Identity.Member, c.members[2].host.Identity.Member}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	left := make(chan error, 2)
	for _, i := range []int{1, 2} {
		go func() {
			pause := time.NewTicker(100 * time.Millisecond)
			defer pause.Stop()
			err := c.members[i].leave(ctx)
			for err != nil && ctx.Err() == nil {
				<-pause.C
				err = c.members[i].leave(ctx)
			}
			c.stop(i)
			left <- err
		}()
	}
	require.NoError(t, <-left)
	require.NoError(t, <-left)
	_, err := c.client(t, 0).Put(t.Context(), "alone", "v")
	require.NoError(t, err)

	_, err = Start(ctx, c.config(t, 2))
	require.ErrorContains(t, err, "has left its cluster", "without --join it must not found another one")
	c.startSelf(t, 1, 2)
	c.awaitVoters(t, 0, 3)
	list, err := c.client(t, 2).MemberList(t.Context())
	require.NoError(t, err)
	require.Len(t, list.Members, 3)
	for _, m := range list.Members {
		require.NotContains(t, before, m.ID)
	}
	got, err := c.client(t, 1).Get(t.Context(), "", clientv3.WithFromKey())
	require.NoError(t, err)
	require.Len(t, got.Kvs, 21)
}

// Clients of a removed member see no errors. The member drains its client connections while its
// peers still serve the requests in flight.
func TestRemovedMemberDrainsClients(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	defer func() { c.stop(0, 1, 2) }()
	c.start(t, 0, 1, 2)
	c.awaitVoters(t, 0, 3)
	cli, err := clientv3.New(clientv3.Config{Endpoints: []string{c.clients[2], c.clients[1]}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer cli.Close()
	var clients errgroup.Group
	done := make(chan struct{})
	for i := range 4 {
		clients.Go(func() error {
			for {
				select {
				case <-done:
					return nil
				default:
				}
				if _, err := cli.Put(t.Context(), fmt.Sprint("k", i), "v"); err != nil {
					return err
				}
			}
		})
	}
	removed := c.members[2]
	require.Eventually(t, func() bool {
		_, err := c.client(t, 0).MemberRemove(t.Context(), removed.host.Identity.Member)
		return err == nil
	}, time.Minute, 200*time.Millisecond)
	require.ErrorIs(t, <-removed.Stopped(), joining.ErrRemoved)
	c.stop(2)
	close(done)
	require.NoError(t, clients.Wait())
}

// A member that is asked to remove itself still responds to that request.
func TestMemberStillRespondsToTheRequestThatRemovesIt(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	defer func() { c.stop(0, 1, 2) }()
	c.start(t, 0, 1, 2)
	c.awaitVoters(t, 0, 3)
	removed := c.members[2]
	var left *clientv3.MemberRemoveResponse
	var err error
	// The removal is rejected until the other members have the member's data.
	require.Eventually(t, func() bool {
		left, err = c.client(t, 2).MemberRemove(t.Context(), removed.host.Identity.Member)
		return err == nil || !strings.Contains(err.Error(), "must not be removed") && !strings.Contains(err.Error(), "unhealthy cluster")
	}, time.Minute, 200*time.Millisecond)
	require.NoError(t, err)
	require.Len(t, left.Members, 2)
	require.ErrorIs(t, <-removed.Stopped(), joining.ErrRemoved)
}
