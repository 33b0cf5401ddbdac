package shard

import (
	"net/netip"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/version"
)

// An owner checks no level before it records the client that wrote a key. Its claim has raised the
// level of an old log by then. A later rise of the cluster's level reaches the log too.
func TestClaimRaisesTheLevelBeforeTheOwnerWrites(t *testing.T) {
	var level atomic.Uint32
	level.Store(uint32(version.Level10))
	g := newFakeGroup(t)
	n := g.addNode(newFakeSequencer(), func(c *Config) {
		c.Level = func() version.Level { return version.Level(level.Load()) }
	})
	g.beginOldLog(version.Level0)
	g.lead(n)
	until(t, "an owner", n.replica.Serving)
	require.Equal(t, version.Level10, n.replica.Level())

	alice := writers.Writer{User: "alice", Address: netip.MustParseAddr("10.0.0.7")}
	reply := await(t, call(n.replica, &Request{Put: &pb.PutRequest{Key: []byte("a")}, Writer: alice}))
	sn := n.replica.Store().NewSnapshot()
	defer sn.Close()
	writer, err := sn.WriterAt(keyspace.User([]byte("a")), reply.Revision)
	require.NoError(t, err)
	require.Equal(t, alice, writers.Decode(writer))

	level.Store(uint32(version.Level11))
	n.replica.LevelRaised()
	until(t, "the level", func() bool { return n.replica.Level() == version.Level11 })
}
