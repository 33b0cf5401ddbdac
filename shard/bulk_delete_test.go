package shard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/command"
)

// A lagging replica that applies a bulk delete in the same call as earlier puts must also delete
// the keys of those puts.
func TestLaggingReplicaAppliesBulkDelete(t *testing.T) {
	g, seq := newFakeGroup(t), newFakeSequencer()
	owner, lagging, _ := g.addNode(seq, nil), g.addNode(seq, nil), g.addNode(seq, nil)
	g.lead(owner)
	until(t, "the owner serves", owner.replica.Serving)
	for i := range 5 {
		await(t, call(owner.replica, putReq(fmt.Sprint("a", i, strings.Repeat("x", 1<<20)), "v")))
	}
	lagging.pause(true)
	await(t, call(owner.replica, putReq("b", "v")))
	reply := await(t, call(owner.replica, &Request{Delete: &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c")}}))
	require.EqualValues(t, 6, reply.Delete.Deleted)
	g.do(func() {
		require.True(t, command.HasBulkDeletes(g.mu.entries[reply.Applied-1].cmd))
	})
	lagging.pause(false)
	until(t, "the replica catches up", func() bool {
		_, revision := lagging.replica.Applied()
		return revision == reply.Revision
	})
	for _, n := range []*fakeNode{owner, lagging} {
		sn := n.replica.store.Load().NewSnapshot()
		left, err := sn.Count(t.Context(), keyspace.Users(), 0)
		sn.Close()
		require.NoError(t, err)
		require.Zero(t, left)
	}
}
