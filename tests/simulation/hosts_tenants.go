package simulation

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// restTime is how long the tenant members must stay on the same hosts before their placement counts
// as stable.
const restTime = 3 * time.Second

func (r *hostRound) keepWriting(t *tenant) {
	r.repeat("tenant writes", func(ctx context.Context, rng *rand.Rand, n int) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return r.visit(t, pick(rng, r.members), func(seat *member) error { return t.put(ctx, seat, fmt.Sprint("k", n)) })
	})
}

// checkTenantsStable waits until every tenant has three voting members on running hosts in three
// zones, and no member has moved for restTime. Every zone must have a running host.
func (r *hostRound) checkTenantsStable() {
	r.until(completionTimeout, "every tenant rests on three voting members in three zones", func(ctx context.Context) error {
		before, err := r.tenantMemberVersions(ctx)
		if err != nil {
			return err
		}
		time.Sleep(restTime)
		for _, t := range r.tenants {
			if err := r.visit(t, r.anyHost(), func(seat *member) error { return seat.hasThreeVoters(ctx) }); err != nil {
				return fmt.Errorf("tenant %s: %w", t.name, err)
			}
		}
		after, err := r.tenantMemberVersions(ctx)
		if err == nil && !maps.Equal(before, after) {
			err = fmt.Errorf("the versions of the tenants went from %v to %v", before, after)
		}
		return err
	})
	r.Note("the tenants are at rest")
}

// tenantMemberVersions returns the version of each tenant's record, by tenant name. It returns an
// error unless every tenant has exactly one serving member in each zone.
func (r *hostRound) tenantMemberVersions(ctx context.Context) (map[string]uint64, error) {
	list, err := r.anyHost().tenantAdmin().List(ctx, &kvdpb.TenantListRequest{})
	if err != nil {
		return nil, err
	}
	if len(list.Tenants) != len(r.tenants) {
		r.Fail("%d of %d tenants are listed", len(list.Tenants), len(r.tenants))
	}
	versions := map[string]uint64{}
	for _, t := range list.Tenants {
		var in, seats []string
		for _, s := range t.Seats {
			zone := r.zone[r.member(s.HostName)]
			seats = append(seats, fmt.Sprintf("%s %s in zone %q", s.State, s.HostName, zone))
			if s.State == kvdpb.Seat_SEATED && s.Report.GetServing() {
				in = append(in, zone)
			}
		}
		slices.Sort(in)
		if len(seats) != len(zones) || !slices.Equal(in, zones) {
			return nil, fmt.Errorf("tenant %s has the members %v: %s", t.Tenant.Name, seats, t.Trouble)
		}
		versions[t.Tenant.Name] = t.Tenant.Version
	}
	return versions, nil
}

// hasThreeVoters returns an error unless the tenant that m is connected to reports that it is
// healthy, and that each of its Raft groups has exactly three running voters.
func (m *member) hasThreeVoters(ctx context.Context) error {
	status, err := m.admin().Status(ctx, &kvdpb.StatusRequest{})
	switch {
	case err != nil:
		return err
	case len(status.Problems) > 0:
		return fmt.Errorf("status reports: %s", status.Problems[0].What)
	case len(status.Members) != 3 || status.Voters != 3 || status.VotersUp != 3:
		return fmt.Errorf("%d members, %d voters, %d of them up", len(status.Members), status.Voters, status.VotersUp)
	case len(status.GetZones().GetEach()) != len(zones) || status.Zones.Advice != "":
		return fmt.Errorf("the zones are {%v}", status.Zones)
	}
	list, err := m.admin().List(ctx, &kvdpb.ShardListRequest{})
	for _, s := range list.GetShards() {
		unsettled := func(p *kvdpb.ShardReplica) bool { return p.NonVoting || p.Joining || p.Leaving || p.Down }
		if len(s.Replicas) != 3 || slices.ContainsFunc(s.Replicas, unsettled) {
			return fmt.Errorf("shard %d has the replicas %v", s.Id, s.Replicas)
		}
	}
	return err
}

// checkHostsStable checks that the host cluster is healthy, and that no removed host is still a
// voter.
func (r *hostRound) checkHostsStable() {
	r.until(completionTimeout, "the host cluster comes to rest", func(ctx context.Context) error {
		status, err := r.anyHost().admin().Status(ctx, &kvdpb.StatusRequest{})
		switch {
		case err != nil:
			return err
		case len(status.Problems) > 0:
			return fmt.Errorf("status reports: %s", status.Problems[0].What)
		case len(status.Members) != len(r.members) || status.Voters != status.VotersUp:
			return fmt.Errorf("%d members for %d hosts, %d voters, %d of them up", len(status.Members), len(r.members), status.Voters, status.VotersUp)
		}
		_, err = r.tenantMemberVersions(ctx)
		return err
	})
}

// checkTenantsSurviveZone powers off all hosts of one zone, to verify that each tenant's members
// are spread over the zones. Every tenant must still accept a write and return all acknowledged
// keys.
func (r *hostRound) checkTenantsSurviveZone(zone string) {
	r.Note("FAULT zone %s is lost", zone)
	for _, m := range r.hostsIn(zone) {
		m.PowerOff()
		r.members = r.others(m)
	}
	for _, t := range r.tenants {
		r.until(failoverTimeout, fmt.Sprintf("tenant %s serves without zone %s", t.name, zone), func(ctx context.Context) error {
			return r.visit(t, r.anyHost(), func(seat *member) error {
				if err := t.put(ctx, seat, "last"); err != nil {
					return err
				}
				return r.checkKeys(ctx, t, seat)
			})
		})
	}
}
