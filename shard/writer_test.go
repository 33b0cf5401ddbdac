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

// The client that wrote a key is recorded only after the shard's log has reached compatibility
// level 3.
func TestClientIdentityIsStoredOnlyAtCompatibilityLevel3OrHigher(t *testing.T) {
	var level atomic.Uint32
	level.Store(uint32(version.Level2))
	g := newFakeGroup(t)
	n := g.addNode(newFakeSequencer(), func(c *Config) {
		c.Level = func() version.Level { return version.Level(level.Load()) }
	})
	g.lead(n)
	until(t, "an owner", n.replica.Serving)
	alice := writers.Writer{User: "alice", Address: netip.MustParseAddr("10.0.0.7")}
	write := func(key string) writers.Writer {
		reply := await(t, call(n.replica, &Request{Put: &pb.PutRequest{Key: []byte(key)}, Writer: alice}))
		sn := n.replica.Store().NewSnapshot()
		defer sn.Close()
		writer, err := sn.WriterAt(keyspace.User([]byte(key)), reply.Revision)
		require.NoError(t, err)
		return writers.Decode(writer)
	}
	require.Equal(t, writers.Writer{}, write("a"))
	level.Store(uint32(version.Level3))
	n.replica.LevelRaised()
	until(t, "the level", func() bool { return n.replica.Level() == version.Level3 })
	require.Equal(t, alice, write("b"))
}
