package safety

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

const (
	// maxTried limits the shards whose routes one check tries.
	maxTried = 16
	// maxWitnesses limits the other members that repeat a trial which has failed on this member.
	maxWitnesses = 4
)

// sample chooses the shards whose routes a check tries, and maps them to their owners. A route
// depends on the members at its other end, so the sample has the shard of the lease records, a
// shard of each owner, and a shard of each set of replicas. It omits the shards that no member can
// use or whose key range is changing.
func (s *Safety) sample(infos []router.ShardInfo) map[uint64]uint64 {
	usable := slices.DeleteFunc(slices.Clone(infos), func(i router.ShardInfo) bool {
		return !shard.Phase(i.Status.GetPhase()).Serves() || !s.cfg.Alive(i.Status.OwnerMember) || len(i.Status.AwaitedKeys) > 0 ||
			i.Child != nil || i.Descriptor.Merge != nil
	})
	owners, layouts, chosen := Members{}, map[uint64]bool{}, map[uint64]uint64{}
	leases := keyspace.Lease(0)
	for _, isNew := range []func(router.ShardInfo) bool{
		func(i router.ShardInfo) bool {
			return bytes.Compare(i.Descriptor.Start, leases) <= 0 && bytes.Compare(leases, i.Descriptor.End) < 0
		},
		func(i router.ShardInfo) bool { return !owners[i.Status.OwnerMember] },
		func(i router.ShardInfo) bool { return !layouts[layoutOf(i.Descriptor)] },
	} {
		for _, i := range usable {
			if len(chosen) < maxTried && isNew(i) {
				chosen[i.Descriptor.Shard], owners[i.Status.OwnerMember], layouts[layoutOf(i.Descriptor)] = i.Status.OwnerMember, true, true
			}
		}
	}
	return chosen
}

// layoutOf returns a checksum of the members that hold a shard.
func layoutOf(d *kvdpb.Descriptor) (sum uint64) {
	for _, r := range d.Replicas {
		sum += r.Member
	}
	return sum
}

// try sends requests from this member to the shards, and returns the routes that did not respond.
// It leaves half of the response timeout for the result to reach the member that has asked.
func (s *Safety) try(ctx context.Context, shards []uint64) []*kvdpb.FailedRoute {
	if len(shards) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(catchUpTimeout+responseTimeout/2, s.cfg.Election))
	defer cancel()
	return s.cfg.TryRoutes(ctx, shards[:min(len(shards), maxTried)])
}

// Routes returns an error unless this member reaches the owners, the leases and the watch feeds of
// the given shards in the way that its clients' requests do. It writes nothing.
func (s *Safety) Routes(ctx context.Context, infos []router.ShardInfo) error {
	owners := s.sample(infos)
	return s.routeError(s.try(ctx, slices.Sorted(maps.Keys(owners))), owners)
}

// Outdone is like Routes, but returns an error only if another member reaches everything. Clients
// gain nothing from leaving this member if a route fails on all members.
func (s *Safety) Outdone(ctx context.Context, infos []router.ShardInfo) error {
	owners := s.sample(infos)
	shards := slices.Sorted(maps.Keys(owners))
	failed := s.try(ctx, shards)
	if len(failed) == 0 {
		return nil
	}
	// Start with the member at the other end of the route, which is the most likely to succeed.
	witnesses := []uint64{owners[failed[0].Shard]}
	for _, m := range votingMembers(s.cfg.Placement.View()) {
		if m.Id != witnesses[0] && s.cfg.Alive(m.Id) {
			witnesses = append(witnesses, m.Id)
		}
	}
	witnesses = slices.DeleteFunc(witnesses, func(id uint64) bool { return id == s.cfg.Member })
	queried, found := context.WithCancel(ctx)
	defer found()
	var better atomic.Bool
	var wg sync.WaitGroup
	for _, id := range witnesses[:min(len(witnesses), maxWitnesses)] {
		wg.Go(func() {
			if a, err := s.query(queried, id, &kvdpb.ReachedRequest{TryShards: shards}); err == nil && a.reachesAll() {
				better.Store(true)
				found()
			}
		})
	}
	wg.Wait()
	if !better.Load() {
		return nil
	}
	// Try again, because the route may have recovered for all members in the meantime.
	return s.routeError(s.try(ctx, shards), owners)
}

// reachesAll reports whether a member has tried its routes, and all of them have responded.
func (a *memberReport) reachesAll() bool { return a != nil && a.tried && len(a.failed) == 0 }

func (s *Safety) routeError(failed []*kvdpb.FailedRoute, owners map[uint64]uint64) error {
	if len(failed) == 0 {
		return nil
	}
	p := &Picture{View: s.cfg.Placement.View(), owners: owners}
	return errors.New("this member " + p.describeRoutes(failed))
}

// farEnd returns the member that should have responded on a route, or 0 if that is unknown.
func (p *Picture) farEnd(r *kvdpb.FailedRoute) uint64 {
	if r.Kind == kvdpb.FailedRoute_FEED {
		return r.Source
	}
	return p.owners[r.Shard]
}

// describeRoutes returns a phrase that follows a member's name. It names one route of each kind.
func (p *Picture) describeRoutes(failed []*kvdpb.FailedRoute) string {
	var texts []string
	for _, kind := range []struct {
		kind   kvdpb.FailedRoute_Kind
		format string
	}{
		{kvdpb.FailedRoute_OWNER, "the owner of shard %d"},
		{kvdpb.FailedRoute_LEASES, "the leases in shard %d"},
		{kvdpb.FailedRoute_FEED, "the watch feed of shard %d"},
	} {
		if i := slices.IndexFunc(failed, func(r *kvdpb.FailedRoute) bool { return r.Kind == kind.kind }); i >= 0 {
			text := fmt.Sprintf(kind.format, failed[i].Shard)
			if member := p.farEnd(failed[i]); member != 0 {
				text += " (" + Name(p.View, member) + ")"
			}
			texts = append(texts, text)
		}
	}
	if len(texts) == 0 { // a newer release may try other kinds
		texts = []string{fmt.Sprint("shard ", failed[0].Shard)}
	}
	return "gets no response from " + strings.Join(texts, " or ")
}

// Faults lists the hung disks and the failed routes that the members have found. to is the cluster
// that the suggested commands address.
func (p *Picture) Faults(to textutil.CommandTarget) (all []*kvdpb.Problem) {
	members := slices.Sorted(maps.Keys(p.reports))
	someWorks := slices.ContainsFunc(members, func(id uint64) bool { return p.reports[id].reachesAll() })
	for _, id := range members {
		a, name := p.reports[id], Name(p.View, id)
		fault := &kvdpb.Problem{MemberId: id}
		switch {
		case a.hung > 0:
			fault.Kind = kvdpb.Problem_DISK_SLOW
			fault.What = fmt.Sprintf("the disk of %s hangs: a write has not finished for %v, so its replicas do not count toward quorum",
				name, a.hung.Round(time.Second))
			fault.Advice = "treat the member as down, and check its disk or network volume; " +
				"the member recovers automatically when the disk responds"
		case len(a.failed) > 0:
			fault.Kind, fault.What = kvdpb.Problem_ROUTE_FAILING, name+" "+p.describeRoutes(a.failed)+", so requests to "+name+" can fail"
			fault.Advice = "check the load, the disks and the logs of these members, and the network, DNS and peer certificates between them"
			if someWorks {
				fault.Advice = "send clients to other members; " + fault.Advice
			}
			for _, r := range a.failed {
				fault.Shards = append(fault.Shards, r.Shard)
			}
			fault.Shards = slices.Compact(slices.Sorted(slices.Values(fault.Shards)))
			fault.ShardCount = uint32(len(fault.Shards))
		default:
			continue
		}
		if to != textutil.HostCluster {
			fault.Advice = textutil.ContactHostAdministrator
		}
		all = append(all, fault)
	}
	return all
}

// stranded explains why the clients of the members in gone could not move to the other members, or
// returns "". A member that fails itself is no loss, and neither is one that the others cannot
// reach. Stopping such a member is often the remedy.
func (p *Picture) stranded(gone Members) string {
	if !slices.ContainsFunc(slices.Collect(maps.Keys(gone)), func(id uint64) bool { return p.reports[id].reachesAll() }) {
		return ""
	}
	for _, id := range slices.Sorted(maps.Keys(p.reports)) {
		failed := slices.DeleteFunc(slices.Clone(p.reports[id].failed), func(r *kvdpb.FailedRoute) bool { return gone[p.farEnd(r)] })
		if !gone[id] && len(failed) > 0 {
			return Name(p.View, id) + " " + p.describeRoutes(failed)
		}
	}
	return ""
}
