package cluster

import (
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/version"
)

// delayNotification tells a tenant's other members that its small requests are being delayed, so
// that their hosts throttle busy tenants too if they are short of a resource.
const delayNotification = "/kvd.Admission/Delayed"

// stallNotification tells another member that the sender's disk hangs. Since level 11.
const stallNotification = "/kvd.Raft/DiskStalled"

// shareDiskStalls lets the host cluster's members fail over quickly from a member whose disk hangs.
func (c *Cluster) shareDiskStalls() {
	if c.Tenant != nil {
		return
	}
	c.Calls.OnNotify(stallNotification, c.Host.Raft.DiskStalledAt)
	c.Host.Raft.ReportDiskStalls(func(to uint64) {
		if c.Level() >= version.Level11 {
			c.Calls.Notify(to, stallNotification)
		}
	})
}

// shareProtection connects a tenant's admission control with that of the tenant's other members.
func (c *Cluster) shareProtection() {
	if c.Admission == nil {
		return
	}
	c.Calls.OnNotify(delayNotification, func(uint64) { c.Admission.Delayed() })
	c.Admission.Announce = func() {
		for member := range clusterstate.TenantMembers(c.Tenant()) {
			if member != c.Identity.Member {
				c.Calls.Notify(member, delayNotification)
			}
		}
	}
}
