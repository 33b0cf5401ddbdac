package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/health/events"
	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/version"
)

// tenantEvents is lower than the host cluster's limit, because a host can have 1,000 tenants.
const tenantEvents = 100

func (c *Cluster) openEventLog() {
	cfg := eventlog.Config{
		Member: c.Identity.Member, Path: filepath.Join(c.Dir, datadir.EventsName), Keep: eventlog.MaxListed / 2, Sync: true,
		Name: func(member uint64) string {
			return cmp.Or(c.Placement.View().Peer(member).GetName(), fmt.Sprintf("%x", member))
		},
		Share: func(recorded []*kvdpb.ClusterEvent) { c.Events.Share(recorded) }, Logger: c.Log,
		Discard: c.Identity.Fresh,
	}
	if c.Tenant != nil {
		// When a host fails, many tenants elect a leader. Their events must not compete with the
		// Raft log for syncs.
		cfg.Keep, cfg.Sync = tenantEvents, false
	}
	c.EventLog = eventlog.Open(cfg)
}

// connectEventLog must be called before the first event is recorded.
func (c *Cluster) connectEventLog() {
	c.Events = events.New(events.Config{
		Member: c.Identity.Member, Tenant: c.Tenant != nil, Log: c.EventLog, View: c.Placement.View, Leader: c.Placement.SequencerMember,
		Alive: c.Alive, Conn: c.Conn, Calls: c.Calls.To, Election: c.Config.ElectionTimeout,
	})
	kvdpb.RegisterEventLogsServer(c.Mesh.Registrar(), c.Events)
	kvdpb.RegisterEventLogsServer(c.Calls, c.Events)
	c.OnClose(func() { c.WithTimeout(farewellTimeout, "save and send the last events", c.EventLog.Close) })
}

func (c *Cluster) recordChanges(old, now *clusterstate.View) {
	for _, e := range events.Changes(old, now, c.Placement.ExplainsTenantMember) {
		if !c.Placement.Explains(e) {
			c.EventLog.Record(e)
		}
	}
}

// RecordStart records the start of this process, and the recovery that has preceded it, if any.
func (c *Cluster) RecordStart() {
	name := c.Config.Name
	c.Events.RecordProcess(&kvdpb.ClusterEvent{Message: name + " is starting kvd " + version.Version, Running: new(true)})
	switch {
	case c.Identity.Fresh && c.Identity.Restored:
		c.Events.RecordProcess(&kvdpb.ClusterEvent{Message: name + " was restored from a snapshot"})
	case c.Host.Forced:
		c.Events.RecordProcess(&kvdpb.ClusterEvent{
			Message: name + " was started with --force-new-cluster", Warning: true,
			Reason: "any other members were removed, and writes that only they had are lost",
		})
	}
}

// RecordReady records that this process begins to serve clients.
func (c *Cluster) RecordReady() {
	c.Events.RecordProcess(&kvdpb.ClusterEvent{Message: c.Config.Name + " is ready"})
}

// RecordShutdown records the end of this process. failure is nil if the shutdown was requested.
func (c *Cluster) RecordShutdown(failure error) {
	e := &kvdpb.ClusterEvent{Message: c.Config.Name + " is shutting down", Running: new(false)}
	if failure != nil {
		e.Error, e.Warning = failure.Error(), !errors.Is(failure, joining.ErrRemoved)
	}
	c.Events.RecordProcess(e)
}
