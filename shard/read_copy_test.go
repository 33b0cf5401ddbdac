package shard

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestFollowerReadFailsAfterSplitOrCompaction(t *testing.T) {
	seq := newFakeSequencer()
	g := newFakeGroup(t)
	owner, follower := g.addNode(seq, nil), g.addNode(seq, nil)
	g.lead(owner)
	until(t, "serving", owner.replica.Serving)
	await(t, call(owner.replica, putReq("a", "1")))
	confirm := getReq("a")
	confirm.Confirm = true
	reply := await(t, call(owner.replica, confirm))
	require.Nil(t, reply.Range)
	ctx := context.Background()
	c, err := follower.replica.Copy(ctx, reply.Generation, reply.Applied, reply.Revision)
	require.NoError(t, err)
	require.Equal(t, reply.Revision, c.Revision())
	kv, err := c.Get(keyspace.User([]byte("a")), reply.Revision)
	require.NoError(t, err)
	require.Equal(t, "1", string(kv.Value))
	c.Close()

	child := &kvdpb.Descriptor{Shard: 8, Parent: fakeShard, Start: keyspace.User([]byte("m")), End: keyspace.Max()}
	require.NoError(t, owner.replica.Split(ctx, child, 2, nil))
	index, _ := owner.replica.Applied()
	_, err = follower.replica.Copy(ctx, reply.Generation, index, reply.Revision)
	require.ErrorIs(t, err, ErrStaleCopy)
	c, err = follower.replica.Copy(ctx, 2, index, 0)
	require.NoError(t, err)
	require.Equal(t, keyspace.User([]byte("m")), c.Span().End)
	c.Close()

	require.NoError(t, owner.replica.Compact(ctx, 5))
	index, _ = owner.replica.Applied()
	_, err = follower.replica.Copy(ctx, 0, index, 4)
	require.ErrorIs(t, err, ErrStaleCopy)
	short, cancel := context.WithCancel(ctx)
	cancel()
	_, err = follower.replica.Copy(short, 0, index+1, 0)
	require.ErrorIs(t, err, context.Canceled)
}
