package cluster

import "github.com/kvd-io/kvd/placement/clusterstate"

// delayNotification tells a tenant's other members that its small requests are being delayed, so
// that their hosts throttle busy tenants too if they are short of a resource.
const delayNotification = "/kvd.Admission/Delayed"

// shareProtection connects a tenant's admission control with that of the tenant's other members.
func (c *Cluster) shareProtection() {
	if c.Admission == nil {
		return
	}
	c.Calls.OnNotify(delayNotification, c.Admission.Delayed)
	c.Admission.Announce = func() {
		for member := range clusterstate.TenantMembers(c.Tenant()) {
			if member != c.Identity.Member {
				c.Calls.Notify(member, delayNotification)
			}
		}
	}
}
