package health

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// pendingEvery limits how often the pending operations are sampled.
	pendingEvery = 5 * time.Second
	// maxStalled is how many stalled operations the status names.
	maxStalled = 5
)

// pendingStep identifies an unfinished operation (a member removal or a shard operation) together
// with its current progress. An operation whose pendingStep stays the same is not making progress.
type pendingStep struct {
	member, shard uint64
	progress      [2]uint64
}

func pendingSteps(v *clusterstate.View) (all []pendingStep) {
	for _, m := range v.Departing {
		left := [2]uint64{uint64(clusterstate.ReplicasOn(v.Map.All(), m.Id)), uint64(v.TenantMembersOn(m.Id))}
		all = append(all, pendingStep{member: m.Id, progress: left})
	}
	return append(all, shardSteps(v)...)
}

func shardSteps(v *clusterstate.View) (all []pendingStep) {
	for _, d := range v.Map.Live() {
		if clusterstate.Doing(v.Map, d) != "" {
			all = append(all, pendingStep{shard: d.Shard, progress: [2]uint64{d.Config, d.Generation}})
		}
	}
	return all
}

// watchOperations samples the pending operations after each change of the cluster state.
func (h *Health) watchOperations(ctx context.Context) {
	for ctx.Err() == nil {
		changed := h.c.Placement.Changed()
		h.pending.Observe(time.Now(), pendingSteps(h.c.Placement.View()))
		select {
		case <-ctx.Done():
		case <-changed:
			timeutil.Sleep(ctx, pendingEvery)
		}
	}
}

// SampleOperations records the progress of a tenant's unfinished shard operations. A tenant needs
// this call because it does not run the watchOperations loop.
func (h *Health) SampleOperations(v *clusterstate.View) { h.pending.Observe(time.Now(), shardSteps(v)) }

// copyingShards lists the shards, including the placement group, for which this member is receiving
// a Raft snapshot that has made progress recently.
func (h *Health) copyingShards() (all []uint64) {
	for _, shard := range append(slices.Sorted(maps.Keys(h.c.Placement.Map().All())), placement.Shard) {
		if time.Since(h.c.Raft.SnapshotAdvancedAt(h.c.GroupID(shard))) < timeutil.StalledAfter {
			all = append(all, shard)
		}
	}
	return all
}

// Copying implements tenant.Member.
func (h *Health) Copying() bool { return len(h.copyingShards()) > 0 }

// stalledOperations returns a problem for each operation that has made no progress for several
// minutes. It skips an operation that is waiting for a data copy that is still advancing. Two
// parameters show which copies are advancing: status has the members' reports on shard copies, and
// tenantCopies is the set of hosts of the tenants whose data is being copied.
func (h *Health) stalledOperations(
	steps func(*clusterstate.View) []pendingStep, status *kvdpb.StatusResponse, tenantCopies map[uint64]bool,
) (problems []*kvdpb.Problem) {
	v, now := h.c.Placement.View(), time.Now()
	var copying []uint64
	for _, m := range status.Members {
		copying = append(copying, m.Report.GetCopyingShards()...)
	}
	for _, step := range steps(v) {
		age := h.pending.Age(now, step)
		if age < timeutil.StalledAfter || tenantCopies[step.member] || step.waitsFor(v.Map.All(), copying) || len(problems) == maxStalled {
			continue
		}
		problems = append(problems, step.problem(v, textutil.CommandTarget(status.Tenant), age, h.c.Alive))
	}
	return problems
}

// waitsFor reports whether the step depends on any of the given shards.
func (step pendingStep) waitsFor(all map[uint64]*kvdpb.Descriptor, shards []uint64) bool {
	if step.member == 0 {
		return slices.Contains(shards, step.shard)
	}
	return slices.ContainsFunc(shards, func(shard uint64) bool {
		return slices.ContainsFunc(all[shard].GetReplicas(), func(r *kvdpb.Replica) bool { return r.Member == step.member })
	})
}

func (step pendingStep) problem(v *clusterstate.View, to textutil.CommandTarget, age time.Duration, alive func(member uint64) bool) *kvdpb.Problem {
	name := func(member uint64) string { return safety.Name(v, member) }
	p := &kvdpb.Problem{Kind: kvdpb.Problem_OPERATION_STALLED, MemberId: step.member}
	if step.member == 0 {
		d := v.Map.All()[step.shard]
		p.Shards, p.ShardCount, p.Command = []uint64{d.Shard}, 1, to.Command("shard show %d", d.Shard)
		p.What = fmt.Sprintf("an operation on shard %d (%s) has not finished after %d minutes",
			d.Shard, clusterstate.Doing(v.Map, d).Words(d, name), int(age.Minutes()))
		p.Advice = "check the disks and the network of the shard's members; to see the state of each replica, run"
		if i := slices.IndexFunc(d.Replicas, func(r *kvdpb.Replica) bool { return !alive(r.Member) }); i >= 0 {
			p.What += fmt.Sprintf(": %s is down", name(d.Replicas[i].Member))
			p.Advice = "start that member; to see the state of each replica, run"
			if isRemoved(v, d.Replicas[i].Member) {
				p.Advice = "that member was removed, so the shard needs a quorum without it; to see the state of each replica, run"
			}
		}
		return p
	}
	p.What = fmt.Sprintf("the removal of %s has made no progress for %d minutes: ", name(step.member), int(age.Minutes()))
	switch replicas, tenantMembers := step.progress[0], step.progress[1]; {
	case replicas > 0 && !clusterstate.OrDefault(v.Settings.Repair, true):
		p.What += fmt.Sprintf("it still holds %d shard replicas, and the setting repair is off", replicas)
		p.Advice, p.Command = "keep its data, and turn repair on with", to.Command("cluster settings reset repair")
	case replicas+tenantMembers > 0 && isRemoved(v, step.member) && !alive(step.member):
		p.What += fmt.Sprintf("%d shard replicas and %d tenant members have not been replaced", replicas, tenantMembers)
		p.Advice, p.Command = "a replacement needs quorum and disk space, so fix the other problems first; to find the shards, run",
			to.Command("shard list")
	case replicas > 0:
		p.What += fmt.Sprintf("it still holds %d shard replicas", replicas)
		p.Advice, p.Command = "keep its data and start any members that are down; to find the shards, run", to.Command("shard list")
	case tenantMembers > 0:
		p.What += fmt.Sprintf("it still holds members of %d tenants", tenantMembers)
		p.Advice, p.Command = "keep its data and start any members that are down; to find the tenants, run", to.Command("tenant list --deleted")
	default:
		p.What += "it is still a member of the placement group"
		p.Advice, p.Command = "start any members that are down; to check them, run", to.Command("endpoint health --cluster")
	}
	return p
}
