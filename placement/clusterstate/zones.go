package clusterstate

import "github.com/kvd-io/kvd/proto/kvdpb"

// Zone returns the zone of a current or departing member. It is empty if the member has none.
func (v *View) Zone(member uint64) string { return v.Peer(member).GetZone() }

// Neighbours counts the shard's replicas on other members in the same zone as member. It returns 0
// if member has no zone.
func (v *View) Neighbours(d *kvdpb.Descriptor, member uint64) (n int) {
	zone := v.Zone(member)
	if zone == "" {
		return 0
	}
	for _, r := range d.Replicas {
		if r.Member != member && v.Zone(r.Member) == zone {
			n++
		}
	}
	return n
}

// Crowding counts the pairs of a shard's replicas that share a zone. The lower it is, the more
// evenly they are spread.
func (v *View) Crowding(d *kvdpb.Descriptor) (pairs int) {
	for _, r := range d.Replicas {
		pairs += v.Neighbours(d, r.Member)
	}
	return pairs / 2
}
