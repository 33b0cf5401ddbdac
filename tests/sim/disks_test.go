package sim

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// machine is a member's disk, quota and zone.
type machine struct {
	disk, quota int64
	zone        string
}

func (m machine) size() int64 {
	if m.quota > 0 {
		return min(m.disk, m.quota)
	}
	return m.disk
}

// diskCluster runs the real scheduler on simulated disks, in steps of 5 seconds.
// A copy takes its space at once, and the old replica frees its space a few steps later. Temporary
// files take up to 2% of each disk.
type diskCluster struct {
	t         *testing.T
	rng       *rand.Rand
	state     *clusterstate.State
	scheduler *scheduler.Scheduler
	now       time.Duration
	replicas  int
	// machines[i] belongs to the member i+1.
	machines    []machine
	tenants     []*kvdpb.Tenant
	shardBytes  map[uint64]int64
	tenantBytes map[uint32]int64
	// written and copied are totals in bytes. decisions counts splits and moves.
	written, copied int64
	decisions       int
}

func newDiskCluster(t *testing.T, rng *rand.Rand, replicas int, machines []machine) *diskCluster {
	c := &diskCluster{t: t, rng: rng, state: clusterstate.NewState(), scheduler: scheduler.New(), replicas: replicas, machines: machines,
		shardBytes: map[uint64]int64{clusterstate.FirstShard: 0}, tenantBytes: map[uint32]int64{}}
	entry := testutil.InitCluster(t, clusterstate.FirstShards, len(machines))
	for i, m := range entry.Members {
		m.Zone = machines[i].zone
	}
	c.must(c.state.Apply(clusterstate.Command(entry)))
	c.state.Elastic.Settings = &kvdpb.ClusterSettings{Replicas: new(uint32(replicas))}
	return c
}

func (c *diskCluster) must(res *kvdpb.PlacementResult) *kvdpb.Descriptor {
	require.Equal(c.t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
	return res.Descriptor_
}

func (c *diskCluster) view() *clusterstate.View { return c.state.View(nil, 1) }

func (c *diskCluster) join(m machine) {
	c.machines = append(c.machines, m)
	id := uint64(len(c.machines))
	member := &kvdpb.Member{Id: id, Name: fmt.Sprint("m", id), PeerUrls: []string{fmt.Sprint("http://m", id)}}
	c.must(c.state.AddMember(&kvdpb.AddMember{Member: member}))
	c.must(c.state.UpdateMember(&kvdpb.UpdateMember{Member: member}))
}

func (c *diskCluster) measure() *replication.Space {
	s := replication.NewSpace()
	s.Shards, s.Tenants = c.shardBytes, c.tenantBytes
	for i, m := range c.machines {
		s.Disks[uint64(i+1)] = replication.Disk{Total: m.disk, Free: m.disk - c.rng.Int64N(m.disk/50), Quota: m.quota}
	}
	for id, d := range c.state.Shards {
		for _, r := range d.Replicas {
			s.Disks[r.Member], s.Held[replication.Copy{Shard: id, Member: r.Member}] = s.Disks[r.Member].With(s.Shards[id]), s.Shards[id]
		}
	}
	for _, t := range c.tenants {
		for _, tenantMember := range clusterstate.TenantMembers(t) {
			d := s.Disks[tenantMember.Host]
			d.Free -= s.Tenants[t.Number]
			s.Disks[tenantMember.Host] = d
		}
	}
	return s
}

func (c *diskCluster) capacity() *replication.Capacity {
	v := c.view()
	return replication.NewCapacity(replication.Layout{Members: v.Members, Shards: v.Map.Live(), Tenants: c.tenants, Replicas: c.replicas}, c.measure())
}

// full reports whether any member has run out of space.
func (c *diskCluster) full() bool {
	for _, d := range c.measure().Disks {
		if d.Left() < 0 {
			return true
		}
	}
	return false
}

// write adds data to the tenants if there are any, and otherwise to all shards or only the last.
func (c *diskCluster) write(bytes int64, ascending bool) {
	const parts = 16
	live := c.view().Map.Live()
	for range parts {
		switch {
		case len(c.tenants) > 0: // the first tenants grow fastest
			c.tenantBytes[uint32(1+c.rng.IntN(1+c.rng.IntN(len(c.tenants))))] += bytes / parts
		case ascending:
			c.shardBytes[live[len(live)-1].Shard] += bytes / parts
		default:
			c.shardBytes[live[c.rng.IntN(len(live))].Shard] += bytes / parts
		}
	}
	c.written += bytes
}

func (c *diskCluster) step() {
	c.now += 5 * time.Second
	if len(c.tenants) > 0 {
		c.moveTenants()
		return
	}
	c.advanceReplicas()
	v := c.view()
	steps, _ := c.scheduler.Decide(scheduler.Snapshot{View: v, Load: c.load(v), Space: func(bool) *replication.Space { return c.measure() }}, c.now)
	for _, step := range steps {
		var res *kvdpb.PlacementResult
		if step.Command == nil {
			c.split(v.Map.ByID(step.Operation.Shards[0]))
		} else {
			res, _ = c.state.ApplyElastic(step.Command)
			c.must(res)
			c.copied += c.shardBytes[step.Command.GetAddReplica().GetShard()]
		}
		c.scheduler.Report(step, res, nil)
		c.decisions++
	}
	c.scheduler.TakeEnded()
}

func (c *diskCluster) advanceReplicas() {
	for _, d := range c.view().Map.Live() {
		switch r := d.Changing(); {
		case r == nil || c.rng.IntN(4) == 0:
		case r.Joining:
			c.must(c.state.PromoteReplica(&kvdpb.PromoteReplica{Shard: d.Shard, Replica: r.Replica}))
		default:
			c.must(c.state.DropReplica(&kvdpb.DropReplica{Shard: d.Shard, Replica: r.Replica}))
		}
	}
}

// load reports all data as history, so that only the limit for the disks' size applies.
func (c *diskCluster) load(v *clusterstate.View) *scheduler.Load {
	o := balance.Observation{Settings: clusterstate.BalanceSettings(v.Settings)}
	var sizes []int64
	for _, m := range c.machines {
		sizes = append(sizes, m.size())
	}
	o.Settings.MaxBytes = replication.ShardLimit(sizes, c.replicas)
	for _, d := range v.Map.Live() {
		o.Shards = append(o.Shards, balance.Shard{ID: d.Shard, Owner: 1, Busy: d.Changing() != nil, TotalBytes: c.shardBytes[d.Shard], Middle: []byte{}})
	}
	return &scheduler.Load{Observation: o, View: v}
}

func (c *diskCluster) split(d *kvdpb.Descriptor) {
	// The suffix falls with each split, so the key lies below the shard's end.
	start, _ := keyspace.UserKey(d.Start)
	key := keyspace.User(binary.BigEndian.AppendUint16(slices.Clone(start), ^uint16(c.state.NextShard)))
	child := c.must(c.state.BeginSplit(&kvdpb.BeginSplit{Parent: d.Shard, Generation: d.Generation, Key: key}))
	for _, r := range child.Replicas {
		c.must(c.state.ConfirmSeed(&kvdpb.ConfirmSeed{Child: child.Shard, Member: r.Member}))
	}
	c.shardBytes[child.Shard] = c.shardBytes[d.Shard] / 2
	c.shardBytes[d.Shard] -= c.shardBytes[child.Shard]
}

func (c *diskCluster) tenantPlan() *scheduler.TenantPlan {
	var hosts []scheduler.Host
	for i, m := range c.machines {
		hosts = append(hosts, scheduler.Host{ID: uint64(i + 1), Zone: m.zone, Alive: true})
	}
	plan := scheduler.NewTenantPlan(hosts, c.tenants)
	plan.Capacity = c.capacity()
	return plan
}

func (c *diskCluster) addTenant() *kvdpb.Tenant {
	number := uint32(len(c.tenants) + 1)
	c.tenants = append(c.tenants, &kvdpb.Tenant{Number: number, Seats: c.tenantPlan().InitialMembers(number, true)})
	return c.tenants[number-1]
}

func (c *diskCluster) moveTenants() {
	members := tenantCluster{rng: c.rng}
	for _, t := range c.tenants {
		members.step(c.t, t)
	}
	for _, t := range c.tenantPlan().Decide(true) {
		c.tenants[t.Number-1] = t
		c.copied += c.tenantBytes[t.Number]
		c.decisions++
	}
}

// settle runs until nothing has been decided for five minutes.
func (c *diskCluster) settle() {
	for began, changed := c.now, c.now; c.now-changed < 5*time.Minute; {
		before := c.decisions
		c.step()
		if c.decisions > before {
			changed = c.now
		}
		require.Less(c.t, changed-began, 20*time.Minute, "the cluster does not settle")
	}
}
