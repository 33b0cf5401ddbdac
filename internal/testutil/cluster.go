package testutil

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// CutShards is a function that builds a cluster's initial shards by dividing the key space at the
// split keys. Callers pass clusterstate.FirstShards, which this package cannot import.
type CutShards func(members []*kvdpb.Member, splitKeys [][]byte) ([]*kvdpb.Descriptor, error)

// InitCluster returns the bootstrap entry of a test cluster. The members have the IDs 1, 2, ... and
// the names m1, m2, ... The first shard has the ID 2, and each split key adds a shard.
func InitCluster(t testing.TB, cut CutShards, members int, splitKeys ...string) *kvdpb.PlacementInit {
	t.Helper()
	in := &kvdpb.PlacementInit{ClusterId: 77}
	for i := range members {
		in.Members = append(in.Members, &kvdpb.Member{Id: uint64(i) + 1, Replica: uint64(i) + 1, Name: fmt.Sprint("m", i+1),
			PeerUrls: []string{fmt.Sprint("http://m", i+1, ":2380")}})
	}
	var keys [][]byte
	for _, k := range splitKeys {
		keys = append(keys, []byte(k))
	}
	var err error
	in.Shards, err = cut(in.Members, keys)
	require.NoError(t, err)
	return in
}
