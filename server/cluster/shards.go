package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/alarmid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/watch"
)

// openShards creates the components that serve key requests.
func (c *Cluster) openShards() (err error) {
	dir := filepath.Join(c.Dir, manager.Dir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create directory of the shards: %w", err)
	}
	self, state := c.Identity.Member, placementView{c.Placement, c.Identity.Member}
	capacity := &capacity{member: self, budget: c.Host.Descriptors, view: c.Placement.View, alive: c.Alive, conn: c.Conn}
	c.openReports()
	c.openFitness()
	c.Router = router.New(router.Config{
		Member: self, Replicas: routerReplicas{&c.replicas, c}, Placement: c.Placement,
		Sequencer: c.Placement, Votes: c.Placement, SequencerMember: c.Placement.SequencerMember, SequencerClaimed: c.Placement.SequencerClaimed,
		Mesh: c.Mesh, RequestConn: c.QueryConn, Connected: c.connected, Near: state.zoneReplicas, Quarantined: c.Quarantined,
		Members: func() []*kvdpb.Member { return state.View().Members }, Report: c.Reports.Request,
		AuthOff: c.Auth.Off, NoCapacity: capacity.localRefusal, Standby: state.standby,
		Compacted: state.compactRevision, CompactedBefore: state.compactedBefore, Oldest: state.Compacted, Lost: state.lost,
		Forget: c.Forget, Reclaim: c.Reclaim, Bulk: c.Admission.Owner(), Level: c.Level,
		OwnerLearned: func(id uint64) { c.Hub.OwnerChanged(id) }, Superseded: c.replicas.superseded,
		RequestTimeout: c.Config.RequestTimeout(), Election: c.Config.ElectionTimeout, Logger: c.Log.Named("router"),
	})
	defer c.OnClose(c.Router.Close) // the router closes before the components that it calls
	c.Router.Register(c.Mesh.Registrar())
	c.Router.Register(c.Calls)
	c.Hub = watch.NewHub(watch.Config{
		MemberID: self, Stores: &c.replicas, Resolver: c.Router, Owner: c.Router.Owner, Revisions: c.Placement, Peers: c.Mesh,
		Map: func() watch.RangeMap { return c.Placement.Map() }, Leaves: c.Placement.Leaves, Quarantined: c.Quarantined,
		ProgressInterval: c.Config.WatchProgressNotifyInterval, RingBytes: c.WatchRingBytes, Memory: c.Memory,
		AwaitTurn: c.Admission.AwaitStreamRead, Election: c.Config.ElectionTimeout, Logger: c.Log.Named("watch"),
		Compacted: func() int64 { return c.Placement.View().CompactRevision },
	})
	c.OnClose(c.Hub.Close)
	c.Hub.RegisterFeed(c.Mesh.Registrar())
	c.openLeases()
	sink, txns, leases := eventSink{c.Hub, c.Router}, transactions{c.Router, c}, lease.Shards{Manager: c.Leases}
	c.Manager, err = manager.New(manager.Config{
		Member: self, Incarnation: c.Identity.Incarnation, Dir: dir, Engine: c.Host.Engine, Heads: c.Host.Heads,
		Raft: c.Groups, Bind: func(id uint64) shard.Raft { return shard.Bind(c.Host.Raft, c.Groups.ID(id)) },
		Placement: state, Sequencer: c.Placement, Sink: sink, Txns: txns, Level: c.Level,
		Leases: leases, Standby: state.leasesFrozen,
		Alive: c.Alive, Leaves: c.Placement.Leaves, Overloaded: c.Host.Raft.Overloaded, QueryReplica: c.replicaStatus,
		CheckCapacity: capacity.check, Seeds: c.Host.Descriptors.Seeds, Fitness: c.Fitness, Impairment: c.Fitness.Impairment,
		QuarantineChanged: func(uint64) { c.Hub.MapChanged() }, Claimed: c.Router.Claimed,
		Changed: func(id uint64) {
			c.Router.OwnerChanged(id)
			c.Hub.OwnerChanged(id)
		},
		Election: c.Config.ElectionTimeout, Logger: c.Log.Named("shard"), Events: c.EventLog,
	})
	if err != nil {
		return err
	}
	c.replicas.manager.Store(c.Manager)
	c.OnClose(c.Host.OnCorruption(dir, c.Manager.ReportCorruption))
	c.OnClose(func() { c.WithTimeout(stopTimeout, "stop the replicas", c.Manager.Close) })
	c.Operations = admin.NewOperations(admin.OperationsConfig{
		Member: self, Incarnation: c.Identity.Incarnation, Tenant: c.Tenant != nil,
		Placement: c.Placement, Router: c.Router, Manager: c.Manager, Conn: c.Mesh.Conn,
		Alive: c.Alive, QueryReplica: c.replicaStatus, CheckCapacity: capacity.check, Logger: c.Log,
		FreeBytes: c.freeBytes, QuotaBytes: c.QuotaBytes, DiskDelay: c.Host.Raft.DiskDelay, MaxShards: c.maxShards,
		Impaired: c.Fitness.Impaired, Reports: c.Reports,
		Share: func(rate float64) (float64, bool) {
			return c.Host.Shares.Report(uint64(c.Groups.Cluster), rate, time.Now())
		},
	})
	c.Reports.Load = c.Operations.Balancer().Report
	kvdpb.RegisterLoadsServer(c.Mesh.Registrar(), c.Operations.Balancer())
	return nil
}

// maxShards returns a tenant's limit on its shards, or 0.
func (c *Cluster) maxShards() uint64 {
	if c.Tenant == nil {
		return 0
	}
	return c.Tenant().GetLimits().GetShards()
}

// placementView gives the shard manager and the router access to the cluster state, as this member
// has applied it. It implements manager.Placement.
type placementView struct {
	*placement.Node
	self uint64
}

func (p placementView) Shards() []*kvdpb.Descriptor {
	m := p.Map()
	if len(m.Seeding()) == 0 {
		return m.Live()
	}
	return slices.Concat(m.Live(), m.Seeding())
}

func (p placementView) Sequencer() uint64 {
	if own := p.View().Ownership; own.Serving && !own.Released {
		return own.Member
	}
	return 0
}

func (p placementView) OwnersFollow() bool { return clusterstate.OwnersFollow(p.View().Settings) }

func (p placementView) Corrupt(id, member uint64) bool { return p.View().Corrupt(id, member) }

// Compacted returns the oldest revision that the replicas keep. Because of the history retention,
// it may be lower than the compact revision that clients see.
func (p placementView) Compacted() int64 { return p.View().HistoryFloor() }

func (p placementView) compactRevision() int64 { return p.View().CompactRevision }

func (p placementView) compactedBefore(revision int64) int64 {
	return p.View().CompactedBefore(revision)
}

func (p placementView) lost(revision int64) bool { return p.View().Lost(revision) }

func (p placementView) standby() bool { return p.View().Standby() != nil }

// leasesFrozen reports whether client leases must not expire. That is the case on a standby, whose
// leases belong to the source cluster, and on a source cluster that is fenced for a migration,
// whose leases continue in the destination.
func (p placementView) leasesFrozen() bool {
	return p.standby() || slices.ContainsFunc(p.View().Alarms, func(a *kvdpb.Alarm) bool { return alarmid.OfMigration(a.Member) })
}

// zoneReplicas lists the other members of this zone that have a readable replica of a shard.
func (p placementView) zoneReplicas(d *kvdpb.Descriptor) (members []uint64) {
	v := p.View()
	zone := v.Zone(p.self)
	if zone == "" {
		return nil
	}
	for _, r := range d.Replicas {
		if m := r.Member; m != p.self && v.Zone(m) == zone && !r.Joining && !r.Leaving && !r.Rebuild && !v.Corrupt(d.Shard, m) {
			members = append(members, m)
		}
	}
	return members
}

// eventSink passes the events of local replicas to the watch hub and to the router.
type eventSink struct {
	*watch.Hub
	router *router.Router
}

// Applied implements shard.Sink.
func (s eventSink) Applied(id, applied uint64, events []shard.Event) {
	s.router.Applied(events)
	s.Hub.Applied(id, applied, events)
}
