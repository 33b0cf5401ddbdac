package recovery

import (
	"context"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// members returns all members that this member has heard of, even if its own state lacks them.
func (n *Node) members() []*kvdpb.Member {
	all := n.host.Roster.Members()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, m := range n.mu.prepared.GetPlan().GetSurvivors() {
		if !slices.Contains(idsOf(all), m.Id) {
			all = append(all, m)
		}
	}
	return all
}

// checkSurveyed fails if a survivor is connected to a member that this member has not heard of.
func (n *Node) checkSurveyed(surveys []*kvdpb.SurveyResponse) error {
	known := slices.Concat(idsOf(n.members()), n.cluster.Placement.View().RemovedMembers(), n.host.Roster.Newer().GetRemoved())
	for _, s := range surveys {
		for _, id := range s.Connected {
			if !slices.Contains(known, id) {
				return refuse("cannot recover, because member %x is running, but this member has missed its addition and cannot reach it: "+
					"repair the network between them, or run the command against that member", id)
			}
		}
	}
	return nil
}

// delegate lets the paused survivor with the lowest ID take the next step, so that concurrent
// commands at different members have one coordinator.
func (n *Node) delegate(ctx context.Context, req *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error) {
	_, others := n.split(req.Lost)
	lower := slices.DeleteFunc(idsOf(others), func(id uint64) bool { return id >= n.disk.Member })
	slices.Sort(lower)
	progress := n.progressOf(ctx, lower)
	first := slices.IndexFunc(lower, func(id uint64) bool { return progress[id].GetPause() != 0 })
	if first < 0 {
		return n.commit(ctx, req, true)
	}
	conn, err := n.host.Mesh.Conn(lower[first])
	if err != nil {
		return nil, err
	}
	resp, err := kvdpb.NewRecoveryAdminClient(conn).Advance(ctx, req)
	if status.Code(err) == codes.Unimplemented { // the member runs the previous release
		return n.commit(ctx, req, false)
	}
	return resp, err
}

// delegated serves the steps that other survivors delegate to this member.
type delegated struct {
	kvdpb.UnimplementedRecoveryAdminServer
	n *Node
}

// Advance implements kvdpb.RecoveryAdminServer.
func (d delegated) Advance(ctx context.Context, req *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error) {
	return d.n.serve(d.n.advance)(ctx, req)
}

const (
	// tenantTimeout is how long after its restart the coordinator waits for a tenant whose member
	// has failed. The member's host retries several times meanwhile.
	tenantTimeout = 30 * time.Second
	// maxNamedTenants limits the tenants that a response names.
	maxNamedTenants = 10
)

// awaitedTenants names the tenants that do not serve yet, or returns "" if all serve. It fails if
// waiting would not help any of them.
func (n *Node) awaitedTenants(ctx context.Context) (string, error) {
	starting, failed := n.tenants.NotServing(ctx)
	all := slices.Concat(failed, starting)
	if len(all) == 0 {
		return "", nil
	}
	if len(all) > maxNamedTenants {
		all = append(all[:maxNamedTenants], "…")
	}
	text := "tenant " + strings.Join(all, ", tenant ")
	if len(starting) == 0 && time.Since(n.began) > n.scaled(tenantTimeout) {
		return "", refuse("the recovery was carried out, but some tenants do not serve: %s. Check them with kvctl tenant list", text)
	}
	return text, nil
}
