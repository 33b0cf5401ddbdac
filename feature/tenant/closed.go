package tenant

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// If the host cluster has authentication, a tenant is closed until it has a client CA or its own
// authentication, or is marked as open. A closed tenant serves only the host cluster's root user.
// The mark needs level 11, so no tenant is closed below that level.

// upgradeGrace is for how long after the rise to level 11 the clients of a tenant that was closed
// by it wait instead of being rejected. It gives the operator time to mark the tenant as open.
const upgradeGrace = 30 * time.Second

// needsOwnAuth reports whether tenant t is closed unless it has its own authentication.
func needsOwnAuth(host *clusterstate.View, t *kvdpb.Tenant) bool {
	return host.BehindHostAuth(t) && host.Level() >= version.Level11
}

// rejecterFor returns nil if the running tenant member r may serve a connection now. It is called
// for every read and write, so that a change also applies to the connections that are already open.
func (d *Door) rejecterFor(head *kvdpb.SeatsCarryRequest, t *kvdpb.Tenant, r *run) *rejecter {
	host, ownAuth := d.cfg.HostCluster.View(), r.Placement().Auth().Enabled()
	switch {
	case !head.Administrator:
		if !ownAuth && needsOwnAuth(host, t) {
			return d.closed
		}
	case head.AdministratorUser != "":
	case host.Auth.Enabled() && host.Level() >= version.Level11: // older releases may name no user
		return d.unknown
	case (ownAuth || len(t.ClientCa) > 0) && hostIsOpen(d.cfg.Flags, host):
		return d.openHost
	}
	return nil
}

// catchUpWith briefly waits for the latest changes of the host cluster and of a tenant, which may
// admit a client that this host would reject.
func (d *Door) catchUpWith(r *run) {
	ctx, cancel := context.WithTimeout(d.ctx, forwardTimeout/2)
	defer cancel()
	// Without quorum, the local views are the best available.
	_ = r.Placement().Barrier(ctx)
	_ = d.supervisor.catchUp(ctx)
}

// justClosedByUpgrade reports whether upgradeGrace applies to the closed tenant t.
func (k *supervisor) justClosedByUpgrade(t *kvdpb.Tenant) bool {
	last := k.belowLevel11.Load()
	return version.Level(t.Level) < version.Level11 && last != nil && time.Since(*last) < upgradeGrace
}

// CheckTenantAuthDisable rejects disabling the authentication of tenant t if that would close it.
// Otherwise, anonymous requests that are in progress at that moment would run as root.
func CheckTenantAuthDisable(host *clusterstate.View, t *kvdpb.Tenant) error {
	if !needsOwnAuth(host, t) {
		return nil
	}
	return refused("cannot disable authentication: tenant %s has no client CA, so nothing would protect it. "+
		"To allow that, the host cluster's root user must first run `%s`", t.Name, openCommand(t))
}

func openCommand(t *kvdpb.Tenant) string {
	return textutil.HostCluster.Command("tenant set %s --open", t.Name)
}

// closedAdvice explains how clients can be admitted to the closed tenant t.
func closedAdvice(t *kvdpb.Tenant) string {
	return fmt.Sprintf("give it a --client-ca, or add users and run `%s`. To admit clients without credentials, run",
		textutil.CommandTarget(t.Name).Command("auth enable"))
}

// closedWarnings reports the closed tenants.
func closedWarnings(all []described) (warnings []*kvdpb.Problem) {
	for _, d := range all {
		if t := d.Tenant; d.Closed {
			warnings = append(warnings, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, Advice: closedAdvice(t), Command: openCommand(t),
				What: fmt.Sprintf("tenant %s admits no clients, because it has neither a client CA nor authentication", t.Name),
			})
		}
	}
	return firstProblems(warnings, "admit no clients")
}

// anyReport reports whether is returns true for the report of any of the tenant members.
func anyReport(tenantMembers []*kvdpb.SeatStatus, is func(*kvdpb.SeatReport) bool) bool {
	return slices.ContainsFunc(tenantMembers, func(s *kvdpb.SeatStatus) bool { return is(s.Report) })
}
