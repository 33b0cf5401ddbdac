package cluster

import "github.com/kvd-io/kvd/proto/kvdpb"

// NewerMembers returns a peer's member list if it is newer than the host cluster's state. It
// returns nil in a tenant.
func (c *Cluster) NewerMembers() *kvdpb.MembershipResponse {
	if c.Tenant != nil {
		return nil
	}
	return c.Host.Roster.Newer()
}

// ConnectedMembers returns the other members that are connected. Without quorum, the cluster state
// may lack some of them.
func (c *Cluster) ConnectedMembers() (members []uint64) {
	for _, p := range c.Mesh.Peers() {
		if p.Connected {
			members = append(members, p.Member)
		}
	}
	return members
}
