package tenants

import (
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// nearlyFull is the SeatReport.MemoryShareUsed from which the status warns.
const nearlyFull = 0.8

// memoryProblems reports the hosts that reject new leases for lack of memory as problems, and those
// that are close to it as warnings. Each names the tenant that is closest to its limit.
func memoryProblems(all []described) (problems, warnings []*kvdpb.Problem) {
	type host struct {
		fullest  *kvdpb.SeatStatus
		tenant   *kvdpb.Tenant
		affected int
	}
	var hosts []*host
	for _, d := range all {
		for _, s := range d.Seats {
			if s.Report.GetMemoryShareUsed() < nearlyFull {
				continue
			}
			i := slices.IndexFunc(hosts, func(h *host) bool { return h.fullest.Host == s.Host })
			if i < 0 {
				i, hosts = len(hosts), append(hosts, &host{fullest: s, tenant: d.Tenant})
			}
			if hosts[i].affected++; s.Report.MemoryShareUsed > hosts[i].fullest.Report.MemoryShareUsed {
				hosts[i].fullest, hosts[i].tenant = s, d.Tenant
			}
		}
	}
	for _, h := range hosts {
		used := h.fullest.Report.MemoryShareUsed
		p := &kvdpb.Problem{
			Kind: kvdpb.Problem_TENANT_IN_TROUBLE, MemberId: h.fullest.Host, Command: showCommand(h.tenant),
			What: fmt.Sprintf("%s is short of memory for clients: tenant %s uses %.0f%% of its share (tenants above %.0f%%: %d); "+
				"from 100%% on, new leases are rejected, and later watches and connections",
				h.fullest.HostName, h.tenant.Name, 100*used, 100*nearlyFull, h.affected),
			Advice: "give the member more memory, move tenants to other hosts, or use fewer connections and watches; for details, run",
		}
		if used >= 1 {
			problems = append(problems, p)
		} else {
			warnings = append(warnings, p)
		}
	}
	return problems, warnings
}
