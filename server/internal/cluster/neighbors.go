package cluster

import "github.com/kvd-io/kvd/placement/clusterstate"

// protectNotification tells a tenant's other members that its small requests are being delayed, so
// that their hosts throttle busy tenants too.
const protectNotification = "/kvd.Admission/Protect"

// shareProtection connects a tenant's admission control with that of the tenant's other members.
func (c *Cluster) shareProtection() {
	if c.Admission == nil {
		return
	}
	c.Calls.OnNotify(protectNotification, c.Admission.ProtectBriefly)
	c.Admission.Announce = func() {
		for member := range clusterstate.Seats(c.Tenant()) {
			if member != c.Identity.Member {
				c.Calls.Notify(member, protectNotification)
			}
		}
	}
}
