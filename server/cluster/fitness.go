package cluster

import (
	"context"

	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// openReports creates the exchange of reports. The components that produce the other sections add
// themselves when they open.
func (c *Cluster) openReports() {
	c.Reports = &poll.Reports{
		Self: c.Identity.Member, Alive: c.Alive, Conn: c.Conn, Calls: c.Calls.To, CPUShare: pressure.RecentCPUShare,
		OldCalls: func() bool { return c.Level() < version.Level11 },
	}
	c.Reports.Register(c.Mesh.Registrar(), c.Calls)
}

// openFitness creates the tracker that decides whether this member should own shards.
func (c *Cluster) openFitness() {
	c.Fitness = fitness.New(fitness.Config{
		Election: c.Config.ElectionTimeout, Disk: &c.Host.Disks.Health, Link: c.sequencerLink, Relayed: c.relayedLinks,
		Missing: c.missingLinks, Request: c.Reports.Request, Changed: c.replicas.wake, Stall: c.Host.Raft.DiskStall,
	})
	c.hooks.accepts = c.Fitness.AcceptsNow
	c.Reports.Fitness = c.Fitness.Report
}

func (c *Cluster) sequencerLink() fitness.Link {
	sequencer := c.Placement.SequencerMember()
	if sequencer == 0 || !c.Alive(sequencer) {
		return fitness.Missing
	}
	if host, err := c.Groups.HostOf(sequencer); err == nil && c.Host.Mesh.Via(host) != 0 {
		return fitness.Relayed
	}
	return fitness.Direct
}

// sequencerUnreachable reports whether this member knows a sequencer but has no connection to it.
func (c *Cluster) sequencerUnreachable() bool {
	sequencer := placementView{Node: c.Placement}.Sequencer()
	return sequencer != 0 && !c.Alive(sequencer)
}

func (c *Cluster) relayedLinks() (all []*kvdpb.RelayedLink) {
	if c.Tenant != nil { // tenants use the host cluster's connections
		return nil
	}
	for _, member := range c.Placement.View().Everybody() {
		if via := c.Host.Mesh.Via(member); via != 0 {
			all = append(all, &kvdpb.RelayedLink{MemberId: member, Via: via})
		}
	}
	return all
}

func (c *Cluster) missingLinks(ctx context.Context) map[uint64]error {
	if c.Tenant != nil { // tenants use the host cluster's connections
		return nil
	}
	return c.Host.Mesh.Missing(ctx)
}
