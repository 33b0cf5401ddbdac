package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/shard"
)

// The monitor watches the host's disk and network links on behalf of all its clusters, so that
// a tenant needs no timer of its own. If the member has a slow disk or a bad link, the monitor
// makes it hand over its shards and the sequencer. If the member cannot reach a shard's owner, the
// monitor takes the member out of service by failing its health checks. While all members are
// connected and this host has disk space, the monitor sends no messages.

const (
	// sampleInterval is how often the disk and the links to the sequencers are sampled.
	sampleInterval = 500 * time.Millisecond
	// calmSamples makes the monitor check the tenants less often, because there may be thousands.
	// While the disk and all network links are healthy, it checks them only once every calmSamples
	// sampling intervals.
	calmSamples = 4
	// probeInterval is how often the monitor checks whether a slow disk needs a test write, which
	// shows whether the disk has recovered.
	probeInterval = 2 * time.Second
	// cutCheckInterval is how often the monitor checks for a partial network partition, by asking
	// other members whether they can reach the members that this member cannot.
	cutCheckInterval = 2 * time.Second
	cutCheckTimeout  = time.Second
	// cutAfter is how long a running member must stay unreachable to count as partitioned from this
	// member. That is long enough to find a relay if there is one, and for the other members to
	// notice if the member is down.
	cutAfter = 5 * time.Second
)

// hostMonitor watches the running clusters of one host.
type hostMonitor struct {
	hostCluster *cluster.Cluster
	// clusters is a set of *Service.
	clusters sync.Map
	// handingOver is the set of clusters whose sequencer is being handed over.
	handingOver sync.Map
	// outdated is the set of Raft groups whose local replica was paused and has not caught up
	// since.
	outdated sync.Map
	wg       sync.WaitGroup
}

// newHostMonitor returns a monitor without clusters.
func newHostMonitor(hostCluster *cluster.Cluster) *hostMonitor {
	return &hostMonitor{hostCluster: hostCluster}
}

// Add starts monitoring a running cluster. Monitoring ends when the cluster is closed.
func (m *hostMonitor) Add(c *service) {
	m.clusters.Store(c, nil)
	c.OnClose(func() { m.clusters.Delete(c) })
}

// Run runs the monitor until ctx ends.
func (m *hostMonitor) Run(ctx context.Context) {
	m.wg.Go(func() { m.watchCuts(ctx) })
	m.wg.Go(func() { m.probeSlowDisk(ctx) })
	m.wg.Go(func() { m.watchSpace(ctx) })
	for n := 0; timeutil.Sleep(ctx, sampleInterval); n++ {
		m.sample(ctx, time.Now(), n%calmSamples == 0)
	}
	m.wg.Wait()
}

func (m *hostMonitor) all(yield func(*service) bool) {
	for c := range m.clusters.Range {
		if !yield(c.(*service)) {
			return
		}
	}
}

// sample checks this member's disk, and its connection to each cluster's sequencer. If the member
// is not healthy enough to own shards in a cluster, sample triggers the handover of its shards to
// other members. If the disk is slow, it also hands over the sequencer.
func (m *hostMonitor) sample(ctx context.Context, now time.Time, tenantsDue bool) {
	h := m.hostCluster.Host
	h.Disks.Health.Observe(h.Raft.LogLatency(), now)
	slow, _ := h.Disks.Health.State()
	tenantsDue = tenantsDue || slow || !m.linksAreDirect()
	for c := range m.all {
		if !tenantsDue && c.Cluster != m.hostCluster {
			continue
		}
		c.Fitness.Observe(now)
		if !c.Fitness.Impaired() {
			continue
		}
		if leadsShards(c.Cluster) {
			c.Manager.Wake()
		}
		if !slow || !c.Placement.Serving() {
			continue
		}
		if to := sequencerSuccessor(c.Cluster); to != 0 {
			if _, busy := m.handingOver.LoadOrStore(c, true); !busy {
				m.wg.Go(func() {
					defer m.handingOver.Delete(c)
					giveUpSequencer(ctx, c.Cluster, to)
				})
			}
		}
	}
}

// probeSlowDisk writes to a slow disk that has become idle, because only a write can show that the
// disk has recovered.
func (m *hostMonitor) probeSlowDisk(ctx context.Context) {
	h := m.hostCluster.Host
	for timeutil.Sleep(ctx, probeInterval) {
		if slow, recent := h.Disks.Health.State(); slow && !recent {
			h.Raft.ProbeLog()
		}
	}
}

// linksAreDirect reports whether this host reaches all others without a relay.
func (m *hostMonitor) linksAreDirect() bool {
	c := m.hostCluster
	for _, member := range c.Placement.View().Everybody() {
		if !c.Alive(member) || c.Host.Mesh.Via(member) != 0 {
			return false
		}
	}
	return true
}

// watchCuts detects partial network partitions, in which a host is running but this member cannot
// reach it, even through a relay. If such a host owns one of a cluster's shards, this member fails
// its health checks for that cluster and closes that cluster's watch streams.
func (m *hostMonitor) watchCuts(ctx context.Context) {
	var unreachable timeutil.DebounceSet[uint64]
	for timeutil.Sleep(ctx, cutCheckInterval) {
		cut := lasting(&unreachable, m.reachedByOthersOnly(ctx), time.Now(), m.scaled(cutAfter))
		for c := range m.all {
			c.API.SetCutOff(cutOff(ctx, c.Cluster, cut))
		}
	}
}

// lasting replaces the hosts in set, and returns those that have been in it for at least minAge.
func lasting(set *timeutil.DebounceSet[uint64], hosts []uint64, now time.Time, minAge time.Duration) []uint64 {
	set.Observe(now, hosts)
	return slices.DeleteFunc(hosts, func(host uint64) bool { return set.Age(now, host) < minAge })
}

// reachedByOthersOnly returns the hosts that are connected to another host but not to this one. It
// gets that information from the other hosts' status reports.
func (m *hostMonitor) reachedByOthersOnly(ctx context.Context) (found []uint64) {
	c := m.hostCluster
	var witnesses, unreachable []uint64
	for _, member := range c.Placement.Members() {
		switch {
		case member.Id == c.Identity.Member:
		case c.Alive(member.Id):
			witnesses = append(witnesses, member.Id)
		default:
			unreachable = append(unreachable, member.Id)
		}
	}
	if len(unreachable) == 0 {
		return nil
	}
	for _, witness := range witnesses[:min(len(witnesses), maxWitnesses)] {
		limited, cancel := context.WithTimeout(ctx, m.scaled(cutCheckTimeout))
		report, err := c.Reports.Request(limited, witness, &kvdpb.SectionsRequest{Condition: &kvdpb.ReportRequest{}})
		cancel()
		if err != nil {
			continue
		}
		for _, host := range unreachable {
			absent := slices.ContainsFunc(report.Condition.GetAbsences(), func(a *kvdpb.Absence) bool { return a.MemberId == host })
			if !absent && !slices.Contains(found, host) {
				found = append(found, host)
			}
		}
	}
	return found
}

// maxWitnesses limits how many members one check asks about the hosts that this member cannot
// reach.
const maxWitnesses = 3

// leadsShards reports whether this member leads the raft group of any shard.
func leadsShards(c *cluster.Cluster) (leads bool) {
	c.Manager.Each(func(r *shard.Replica) bool {
		leads = r.Leads()
		return !leads
	})
	return leads
}

// sequencerSuccessor chooses the member that should take over the sequencer from this unhealthy
// member: the voter with the lowest ID that is healthier (see fitness.Member.Relieves). It returns
// 0 if there is none.
func sequencerSuccessor(c *cluster.Cluster) uint64 {
	voters, _ := c.Groups.KnownVoters(placement.Shard) // on error, the list is empty
	for _, id := range slices.Sorted(maps.Values(voters)) {
		stays := c.Placement.View().Member(id) != nil && !c.Placement.Leaves(id)
		if id != c.Identity.Member && stays && c.Alive(id) && c.Fitness.Relieves(id) {
			return id
		}
	}
	return 0
}

// giveUpSequencer hands the sequencer to another member, if that member has caught up.
func giveUpSequencer(ctx context.Context, c *cluster.Cluster, to uint64) {
	ctx, cancel := context.WithTimeout(ctx, c.Config.RequestTimeout())
	defer cancel()
	// Ask the successor directly whether it has caught up. Do not use placement.Ready: it needs a
	// response from a quorum, and would wait for this member's slow disk.
	req := &kvdpb.ReachedRequest{Groups: []uint64{placement.Shard}, Indexes: []uint64{c.Placement.View().Index}}
	if reached, err := kvdpb.NewSafetyClient(c.Calls.To(to)).Reached(ctx, req); err != nil || len(reached.Behind) > 0 {
		return
	}
	successor := zap.String("member", fmt.Sprintf("%016x", to))
	if err := c.Placement.HandOver(ctx, to); err != nil {
		c.Log.Warn("could not hand over the sequencer from this member, whose disk is slow", successor, zap.Error(err))
		return
	}
	c.Log.Warn("handed over the sequencer because this member's disk is slow, full or out of inodes", successor)
}

// cutOff returns an error if a shard's owner is on one of the given hosts, which are running but
// unreachable from this member.
func cutOff(ctx context.Context, c *cluster.Cluster, hosts []uint64) error {
	if len(hosts) == 0 {
		return nil
	}
	infos, _, _ := c.Router.ShardsBriefly(ctx) // without a range map there are no owners
	for _, i := range infos {
		owner := i.Status.GetOwnerMember()
		if host, err := c.Groups.HostOf(owner); err == nil && slices.Contains(hosts, host) {
			return fmt.Errorf("this member cannot reach %s, which is running and owns shard %d; use another member, "+
				"and check the network between the two",
				c.Operations.Name(owner), i.Descriptor.Shard)
		}
	}
	return nil
}
