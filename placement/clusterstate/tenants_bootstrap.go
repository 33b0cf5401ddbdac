package clusterstate

import (
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// SeatURL returns the peer URL of a tenant's member. Tools expect each member to have a unique peer
// URL. This URL cannot be dialed, because tenant members communicate through their hosts.
func SeatURL(t *kvdpb.Tenant, member uint64) string {
	return fmt.Sprintf("http://seat-%d.invalid:2380", member-t.ClusterId)
}

// TenantBirth is like Bootstrap, for a tenant. It uses the tenant's record and the initial split
// keys.
func TenantBirth(t *kvdpb.Tenant, splitKeys [][]byte) (*Cluster, error) {
	c := &Cluster{ID: t.ClusterId}
	for replica := uint64(1); replica <= uint64(t.Founders); replica++ {
		id := t.ClusterId + replica
		c.Members = append(c.Members, &kvdpb.Member{Id: id, PeerUrls: []string{SeatURL(t, id)}, Replica: replica, Votes: true})
	}
	shards, err := FirstShards(c.Members, splitKeys)
	if err != nil {
		return nil, err
	}
	c.Init = &kvdpb.PlacementInit{ClusterId: c.ID, Members: c.Members, Shards: shards, Level: t.Level}
	return c, checkInit(c.Init)
}
