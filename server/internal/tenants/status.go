package tenants

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/safety"
)

// gravity orders what can be wrong with a tenant.
type gravity uint8

const (
	well gravity = iota
	// weakened: it has a seat less than it should, which is told of the host as well.
	weakened
	failing
	stopped
)

// described is a tenant's status with how grave its trouble is.
type described struct {
	*kvdpb.TenantStatus
	gravity gravity
}

// describe sums up what the seats of a tenant tell.
func describe(v *clusterstate.View, t *kvdpb.Tenant, told reports) described {
	d := described{TenantStatus: &kvdpb.TenantStatus{Tenant: t}}
	for member, seat := range clusterstate.Seats(t) {
		r := told[member]
		d.Seats = append(d.Seats, &kvdpb.SeatStatus{MemberId: member, Host: seat.Host, HostName: safety.Name(v, seat.Host), State: seat.State, Report: r})
		d.Bytes, d.Revision = max(d.Bytes, r.GetBytes()), max(d.Revision, r.GetRevision())
		d.RequestsPerSecond += r.GetRequestsPerSecond()
		d.Connections += r.GetConnections()
		d.Watches += r.GetWatches()
		if t.State == kvdpb.Tenant_SERVING && seat.State == kvdpb.Seat_SEATED {
			d.ClientUrls = append(d.ClientUrls, r.GetClientUrls()...)
		}
	}
	slices.Sort(d.ClientUrls)
	d.ClientUrls = slices.Compact(d.ClientUrls)
	if t.State == kvdpb.Tenant_SERVING {
		d.gravity, d.Trouble, d.Advice = judge(t, d.Seats)
	}
	return d
}

// judge finds the worst that is wrong with a tenant that should serve. advice is a command.
func judge(t *kvdpb.Tenant, seats []*kvdpb.SeatStatus) (g gravity, trouble, advice string) {
	inside := "kvctl --tenant " + t.Name + " status"
	var weak []string
	led, noSpace, corrupt := false, false, false
	for _, s := range seats {
		r := s.Report
		led, noSpace, corrupt = led || r.GetLeader() != 0, noSpace || r.GetNoSpace(), corrupt || r.GetCorrupt()
		switch {
		case s.State == kvdpb.Seat_LEAVING && r.GetFailure() == "", s.State == kvdpb.Seat_JOINING && r != nil && r.Failure == "":
		case r == nil:
			weak = append(weak, s.HostName+" does not answer")
		case r.Failure != "":
			weak, g = append(weak, fmt.Sprintf("on %s %s", s.HostName, r.Failure)), failing
		case r.Lacks != "":
			weak = append(weak, fmt.Sprintf("on %s %s", s.HostName, r.Lacks))
		}
	}
	switch {
	case !led:
		return stopped, strings.Join(append([]string{"it has no leader, and takes no writes"}, weak...), "; "), "kvctl tenant show " + t.Name
	case corrupt:
		return stopped, "alarm CORRUPT: it takes no writes", inside
	case noSpace:
		return stopped, "alarm NOSPACE: it takes no writes", inside
	case len(weak) > 0:
		return max(g, weakened), strings.Join(weak, "; "), "kvctl tenant show " + t.Name
	}
	return well, "", ""
}

// list describes tenants, those in trouble first.
func (s *survey) list(ctx context.Context, wanted func(*kvdpb.Tenant) bool, brief bool) (all []described) {
	v := s.cfg.First.View()
	tenants := slices.DeleteFunc(slices.Clone(v.Tenants()), func(t *kvdpb.Tenant) bool { return !wanted(t) })
	if len(tenants) == 0 {
		return nil
	}
	req := &kvdpb.SeatsReportRequest{Brief: brief}
	for _, t := range tenants {
		req.Numbers = append(req.Numbers, t.Number)
	}
	told := s.ask(ctx, req)
	for _, t := range tenants {
		all = append(all, describe(v, t, told))
	}
	slices.SortStableFunc(all, func(a, b described) int {
		return cmp.Or(cmp.Compare(b.gravity, a.gravity), cmp.Compare(a.Tenant.State, b.Tenant.State), cmp.Compare(a.Tenant.Name, b.Tenant.Name))
	})
	return all
}

// mostProblems is how many tenants the first cluster's status names.
const mostProblems = 5

// Problems are those of tenants that the status of their hosts does not tell already.
func (t *Tenants) Problems(ctx context.Context) (problems []*kvdpb.Problem) {
	all := t.survey.list(ctx, func(t *kvdpb.Tenant) bool { return t.State == kvdpb.Tenant_SERVING }, true)
	all = slices.DeleteFunc(all, func(d described) bool { return d.gravity < failing })
	for _, d := range all[:min(len(all), mostProblems)] {
		problems = append(problems, &kvdpb.Problem{
			Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("tenant %s: %s", d.Tenant.Name, d.Trouble), Advice: "more is told by", Command: d.Advice,
		})
	}
	if more := len(all) - mostProblems; more > 0 {
		problems = append(problems, &kvdpb.Problem{
			Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("%d more of the tenants are in trouble", more), Advice: "they stand first in", Command: "kvctl tenant list",
		})
	}
	return problems
}
