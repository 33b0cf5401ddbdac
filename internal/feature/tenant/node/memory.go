package node

import (
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// These are the fractions of its memory budget (SeatReport.MemoryShareUsed) at which the status
// reports a warning and a problem for a tenant. The second is below 1, because rejected leases
// never fill the budget completely.
const nearlyFull, usedUp = 0.8, 0.95

// memoryProblems returns a problem for each tenant that has used up its memory budget on some host,
// so that its new leases are rejected. It returns a warning for each tenant that is close to that.
func memoryProblems(all []described) (problems, warnings []*kvdpb.Problem) {
	for _, d := range all {
		var fullest *kvdpb.SeatStatus
		for _, s := range d.Seats {
			if s.Report.GetMemoryShareUsed() >= max(nearlyFull, fullest.GetReport().GetMemoryShareUsed()) {
				fullest = s
			}
		}
		if fullest == nil {
			continue
		}
		used, to := fullest.Report.MemoryShareUsed, &warnings
		if used >= usedUp {
			to = &problems
		}
		*to = append(*to, &kvdpb.Problem{
			Kind: kvdpb.Problem_TENANT_IN_TROUBLE, Command: showCommand(d.Tenant),
			What: fmt.Sprintf("tenant %s uses %.0f%% of its share of the memory of %s; at 100%%, new leases are rejected, "+
				"and later watches and connections", d.Tenant.Name, 100*used, fullest.HostName),
			Advice: "give the member more memory, move tenants to other hosts, or use fewer connections and watches; for details, run",
		})
	}
	return firstProblems(problems, "have used up their memory"), firstProblems(warnings, "have nearly used up their memory")
}
