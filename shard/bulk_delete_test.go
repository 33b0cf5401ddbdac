package shard

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/version"
)

// A lagging replica that applies a bulk delete in the same call as earlier puts must also delete
// the keys of those puts. Below compatibility level 5, the log lists the deleted keys instead of
// using a bulk delete.
func TestLaggingReplicaAppliesBulkDelete(t *testing.T) {
	for _, level := range []version.Level{version.Level4, version.Level5} {
		g, seq := newFakeGroup(t), newFakeSequencer()
		atLevel := func(c *Config) { c.Level = func() version.Level { return level } }
		owner, lagging, _ := g.addNode(seq, atLevel), g.addNode(seq, atLevel), g.addNode(seq, atLevel)
		g.lead(owner)
		until(t, "the owner serves", func() bool { return owner.replica.Serving() && owner.replica.Level() == level })
		for i := range 5 {
			await(t, call(owner.replica, putReq(fmt.Sprint("a", i, strings.Repeat("x", 1<<20)), "v")))
		}
		lagging.pause(true)
		await(t, call(owner.replica, putReq("b", "v")))
		reply := await(t, call(owner.replica, &Request{Delete: &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c")}}))
		require.EqualValues(t, 6, reply.Delete.Deleted)
		g.do(func() {
			require.Equal(t, level == version.Level5, command.HasBulkDeletes(g.mu.entries[reply.Applied-1].cmd))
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
}
