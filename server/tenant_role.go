package server

import (
	"context"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
)

// imposedLimit is the name under which a tenant sees the rate limit that the host cluster sets for
// it.
const imposedLimit = "tenant"

// tenantRole holds the state with which a service enforces the limits of a tenant.
type tenantRole struct {
	*cluster.Cluster
	// splitting is a semaphore that serializes shard splits. It is held from the check of the
	// tenant's shard limit until the split is done.
	splitting      chan struct{}
	refusedWatches atomic.Uint64
	// authMemory is the part of the tenant's memory budget that its users and roles occupy.
	authMemory *memlimit.Hold

	applied struct {
		sync.Mutex
		limits *kvdpb.TenantLimits
	}
}

func newTenantRole(c *cluster.Cluster) *tenantRole {
	t := &tenantRole{Cluster: c, splitting: make(chan struct{}, 1), authMemory: c.Memory.Sessions.Hold()}
	c.OnClose(t.authMemory.Release)
	return t
}

// ApplyLimits applies the quota and the rate limit in a tenant's record.
func (c *service) ApplyLimits() {
	applied := &c.tenant.applied
	applied.Lock()
	defer applied.Unlock()
	if l := c.Tenant().Limits; applied.limits == nil || !proto.Equal(l, applied.limits) {
		applied.limits = l
		c.Space.SetQuota(int64(l.GetBytes()))
		imposed := &kvdpb.Limit{Name: imposedLimit, Requests: l.GetRequests(), Writes: l.GetWrites(), Bytes: l.GetTraffic()}
		if imposed.Requests|imposed.Writes|imposed.Bytes == 0 {
			imposed = nil
		}
		c.limits.Impose(imposed)
	}
}

// TenantLoops returns the background loops of a tenant, which run only while it is active.
func (c *service) TenantLoops() []func(context.Context) { return c.periodic }

// TenantTick records the progress of a tenant's pending shard operations, and a loss of quorum. It
// reports whether the tenant needs its background loops even without writes: to merge idle shards,
// to clear alarms, or to continue a backup.
func (c *service) TenantTick() (needsLoops bool) {
	c.API.CheckQuorum() // a tenant member starts its API only for its first client
	v := c.Placement.View()
	c.SampleOperations(v)
	return c.Operations.Balancer().Needed() || v.Map.Len() > 1 || len(v.Alarms) > 0 || c.backups.Enabled()
}

// Report implements tenant.Member.
func (c *service) Report(r *kvdpb.SeatReport, brief bool) {
	if err := c.Safety.Ready(); err != nil {
		r.Lacks = err.Error()
	}
	r.Leader, r.Asleep = c.Placement.SequencerMember(), c.Host.Raft.Sleeps(c.Groups.ID(placement.Shard))
	for _, a := range c.Placement.ActiveAlarms() {
		r.NoSpace, r.Corrupt = r.NoSpace || a.Type == kvdpb.Alarm_NO_SPACE, r.Corrupt || a.Type == kvdpb.Alarm_CORRUPT
	}
	r.AuthEnabled = c.Placement.Auth().Enabled()
	migrate.Report(r, c.Placement.View(), c.follower.Report())
	c.backups.Report(r, brief)
	r.MemoryShareUsed = c.Memory.Sessions.Used()
	if brief {
		return
	}
	stored := c.storage.Sum()
	r.Bytes, r.Revision, r.Requests, r.Watches = stored.LiveBytes, stored.Revision, c.usage.Work().Requests, uint64(c.Hub.Stats().Watchers)
	c.tenant.chargeAuth()
	r.ResponseMemoryBytes, r.MemoryBytes = c.API.ResponseBytes(), c.API.MemoryBytes()
	prefixes, _ := c.usage.Busiest(1000)
	for _, p := range prefixes {
		r.RequestsPerSecond += p.Traffic.Reads + p.Traffic.Writes
	}
	admission.Count(r, "connection-limit", 0, 0, r.Refused) // so far, r.Refused counts only rejected connections
	admission.Count(r, "watch-limit", 0, 0, c.tenant.refusedWatches.Load())
	c.Admission.Report(r)
	r.Refused += c.tenant.refusedWatches.Load() + c.Memory.Sessions.Rejected() + c.Memory.Events.Rejected()
	for _, l := range c.limits.Limiter().States() {
		for _, use := range l.Uses {
			if l.Limit.Name == imposedLimit {
				r.Refused += use.Refused
			}
		}
	}
}
