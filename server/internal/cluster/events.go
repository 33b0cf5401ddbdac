package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/internal/feature/events"
	"github.com/kvd-io/kvd/internal/store/eventlog"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/joining"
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
	for _, e := range events.Changes(old, now) {
		c.EventLog.Record(e)
	}
}

// RecordLifecycle records an event about this process, such as "is shutting down", together with
// the failure that ends the process, if any.
func (c *Cluster) RecordLifecycle(what string) {
	e := &kvdpb.ClusterEvent{Kind: kvdpb.ClusterEvent_MEMBER, MemberId: c.Identity.Member, Message: c.Config.Name + " " + what}
	if err := c.Host.Failure(); err != nil {
		e.Error, e.Warning = err.Error(), !errors.Is(err, joining.ErrRemoved)
	}
	c.EventLog.Record(e)
}
