package tenant

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Every client of a host cluster without authentication is its root user, and thereby root of every
// tenant. Such a host cluster is open if it requires no client certificate, or if a tenant has no
// client CA, because that tenant's clients use certificates that the host cluster accepts too.
//
// A tenant is protected if it has a client CA or its own authentication. Requests that would result
// in a protected tenant on an open host cluster are rejected. A cluster that is in this state
// anyway keeps serving the tenants' clients, but gives no access to a protected tenant through the
// host cluster. --tenant-allow-host-access turns all these checks off.

const (
	hostAccessAdvice = "enable authentication in the host cluster (kvctl auth enable), or give each tenant its own --client-ca"
	hostAccessOptOut = "To accept the risk, start the members with --tenant-allow-host-access"
	openHostReason   = "the host cluster has no authentication, so its clients could bypass a tenant's passwords and client CA. " +
		"Enable authentication in the host cluster (kvctl auth enable). " + hostAccessOptOut
)

// admitsAnonymous reports whether clients can connect to the host cluster without a certificate.
func admitsAnonymous(flags *config.Config) bool {
	plain := func(u url.URL) bool { return u.Scheme == "http" }
	return !flags.ClientTLS.ClientCertAuth && flags.ClientTLS.TrustedCAFile == "" ||
		slices.ContainsFunc(flags.ListenClientURLs, plain) || slices.ContainsFunc(flags.ListenClientHTTPURLs, plain)
}

// hostIsOpen reports whether the host cluster is open, and the operator has not accepted that.
func hostIsOpen(flags *config.Config, v *clusterstate.View) bool {
	if v.Auth.Enabled() || flags.Tenants.AllowHostAccess {
		return false
	}
	return admitsAnonymous(flags) || slices.ContainsFunc(v.Tenants(), func(t *kvdpb.Tenant) bool {
		return t.State == kvdpb.Tenant_SERVING && len(t.ClientCa) == 0
	})
}

// CheckTenantRequest rejects a request in a tenant that would enable the tenant's authentication
// while the host cluster is open.
func CheckTenantRequest(flags *config.Config, host *clusterstate.View, req any) error {
	enables := false
	switch r := req.(type) {
	case *pb.AuthEnableRequest:
		enables = true
	case interface{ GetUsers() *kvdpb.AuthState }: // a migration or a restore
		enables = r.GetUsers().GetEnabled()
	}
	if enables && hostIsOpen(flags, host) {
		return refused("cannot enable authentication in a tenant: %s", openHostReason)
	}
	return nil
}

// checkSnapshotAuth rejects a tenant's snapshot with authentication while the host cluster is open.
// It leaves the errors of an invalid file to the restore.
func (c *Config) checkSnapshotAuth(ctx context.Context, path string) error {
	if !hostIsOpen(c.Flags, c.HostCluster.View()) {
		return nil
	}
	snapshot, err := etcdfile.Open(path)
	if err != nil {
		return nil
	}
	defer snapshot.Close()
	if contents, err := snapshot.Contents(ctx); err == nil && contents.Auth.Enabled {
		return fmt.Errorf("the snapshot has authentication enabled, but %s", openHostReason)
	}
	return nil
}

func (d described) protected() bool {
	return len(d.Tenant.ClientCa) > 0 || anyReport(d.Seats, (*kvdpb.SeatReport).GetAuthEnabled)
}

// checkUnprotected rejects an action on the tenants that wanted selects, if the host cluster is
// open and one of them is, or may be, protected. It briefly waits for tenants that are starting.
func (s *survey) checkUnprotected(ctx context.Context, action string, wanted func(*kvdpb.Tenant) bool) error {
	if !hostIsOpen(s.cfg.Flags, s.cfg.HostCluster.View()) {
		return nil
	}
	// Use short timeouts, because kvctl's deadline must also cover the action.
	ctx, cancel := context.WithTimeout(ctx, hostTimeout)
	defer cancel()
	for {
		attempt, cancel := context.WithTimeout(ctx, factsTimeout/2)
		all, _ := s.list(attempt, wanted, true)
		cancel()
		unknown, err := checkNoneProtected(action, all)
		if !unknown || !timeutil.Sleep(ctx, routeRetry) {
			return err
		}
	}
}

// checkNoneProtected rejects an action unless all tenants are known to be unprotected. unknown is
// true if the only obstacle is a tenant that is not running.
func checkNoneProtected(action string, all []described) (unknown bool, err error) {
	if i := slices.IndexFunc(all, described.protected); i >= 0 {
		return false, refused("cannot %s tenant %s: %s", action, all[i].Tenant.Name, openHostReason)
	}
	for _, d := range all {
		if d.Tenant.State != kvdpb.Tenant_RESTORING && !anyReport(d.Seats, (*kvdpb.SeatReport).GetServing) {
			return true, refused("cannot %s tenant %s: it is not running, so it may have passwords, and %s", action, d.Tenant.Name, openHostReason)
		}
	}
	return false, nil
}

// checkChange is like checkUnprotected, for a change of the existing tenant t.
func (a *Admin) checkChange(ctx context.Context, t *kvdpb.Tenant) error {
	return a.survey.checkUnprotected(ctx, "change", func(other *kvdpb.Tenant) bool { return other.Number == t.Number })
}

// CheckRequest rejects a request to an open host cluster that could redirect the backup of a
// protected tenant.
func (t *Tenants) CheckRequest(ctx context.Context, req any) error {
	redirects := false
	switch r := req.(type) {
	case *kvdpb.BackupChangeRequest:
		redirects = r.Tenants == nil || *r.Tenants
	case *kvdpb.ChangeSettingRequest:
		stops := r.Name == "backup-target" && r.Reset_
		redirects = strings.HasPrefix(r.Name, "backup-") && !stops
	}
	if !redirects {
		return nil
	}
	// A member that has just started may not know all tenants yet.
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if err := t.survey.cfg.HostCluster.Barrier(ctx); err != nil {
		return outcomeUnknown(err)
	}
	return t.survey.checkUnprotected(ctx, "change a backup that could include", func(*kvdpb.Tenant) bool { return true })
}

// openHostProblems reports protected tenants on an open host cluster.
func (c *Config) openHostProblems(all []described) []*kvdpb.Problem {
	i := slices.IndexFunc(all, described.protected)
	if i < 0 || !hostIsOpen(c.Flags, c.HostCluster.View()) {
		return nil
	}
	return []*kvdpb.Problem{{
		Kind: kvdpb.Problem_TENANTS_NOT_ISOLATED, Advice: "enable authentication in the host cluster (kvctl auth enable). " + hostAccessOptOut,
		What: fmt.Sprintf("tenant %s has passwords or a client CA, but the host cluster has no authentication, "+
			"so any of its clients can take control of the tenant", all[i].Tenant.Name),
	}}
}

// requiresCertificates reports whether the client port admits only clients with a certificate.
func (c *Config) requiresCertificates() bool {
	return c.TLS != nil && (c.Flags.ClientTLS.ClientCertAuth || c.Flags.ClientTLS.TrustedCAFile != "")
}

// certificatesOnly reports whether client certificates are the host cluster's only protection.
func (c *Config) certificatesOnly(v *clusterstate.View) bool {
	return c.requiresCertificates() && !v.Auth.Enabled()
}

// withoutCA returns the tenants in the given states that have no client CA.
func withoutCA(v *clusterstate.View, states ...kvdpb.Tenant_State) []*kvdpb.Tenant {
	return slices.DeleteFunc(slices.Clone(v.Tenants()), func(t *kvdpb.Tenant) bool {
		return len(t.ClientCa) > 0 || !slices.Contains(states, t.State)
	})
}

// checkHostAccess rejects the record t if the tenant's client CA, or its lack of one, is unsafe in
// this host cluster. before is the record that t changes or replaces, or nil.
func (c *Config) checkHostAccess(v *clusterstate.View, t, before *kvdpb.Tenant) error {
	hadNoCA := before != nil && before.State != kvdpb.Tenant_RESTORING && len(before.ClientCa) == 0
	switch {
	case len(t.ClientCa) > 0:
		if hostIsOpen(c.Flags, v) && admitsAnonymous(c.Flags) {
			return refused("cannot give tenant %s a client CA: %s", t.Name, openHostReason)
		}
	case hadNoCA:
	case v.Auth.Enabled() && v.Level() < version.Level11:
		return refused("tenant %s needs a client CA: without one, it is open to every client while the cluster is below level %d. "+
			"Pass --client-ca, or finish the upgrade (see `kvctl cluster versions`)", t.Name, version.Level11)
	case c.certificatesOnly(v) && !c.Flags.Tenants.AllowHostAccess:
		return refused("tenant %s needs a client CA: without one, its clients use certificates that the host cluster accepts too, "+
			"which makes them root of every tenant. To prevent that, %s. %s", t.Name, hostAccessAdvice, hostAccessOptOut)
	}
	return nil
}

// CheckAuthDisable rejects disabling the host cluster's authentication if that would make the
// clients of a tenant root of the host cluster, or leave a protected tenant on an open one.
func (t *Tenants) CheckAuthDisable() error {
	c := t.survey.cfg
	if err := c.checkAuthDisable(c.HostCluster.View()); err != nil {
		return err
	}
	if c.Flags.Tenants.AllowHostAccess || !admitsAnonymous(c.Flags) {
		return nil
	}
	all, _ := t.survey.list(t.supervisor.ctx, func(*kvdpb.Tenant) bool { return true }, true)
	for _, d := range all {
		if d.protected() {
			return refused("cannot disable authentication: any client could then bypass the passwords or the client CA of tenant %s. "+
				"Remove them, or delete and purge the tenant. %s", d.Tenant.Name, hostAccessOptOut)
		}
		if !anyReport(d.Seats, (*kvdpb.SeatReport).GetServing) {
			return refused("cannot disable authentication: tenant %s is not running, and may have passwords that any client could then bypass. "+
				"Try again when it runs. %s", d.Tenant.Name, hostAccessOptOut)
		}
	}
	return nil
}

func (c *Config) checkAuthDisable(v *clusterstate.View) error {
	exposed := withoutCA(v, kvdpb.Tenant_SERVING, kvdpb.Tenant_DELETED)
	if len(exposed) == 0 || !v.Auth.Enabled() || !c.requiresCertificates() || c.Flags.Tenants.AllowHostAccess {
		return nil
	}
	return refused("cannot disable authentication: %d tenants (for example, %s) have no client CA, so their clients would become "+
		"root of every tenant. Give each tenant its own --client-ca, and purge deleted tenants that have none. %s",
		len(exposed), exposed[0].Name, hostAccessOptOut)
}

// hostAccessProblems reports tenants whose clients are root of the host cluster.
func (c *Config) hostAccessProblems(v *clusterstate.View) []*kvdpb.Problem {
	exposed := withoutCA(v, kvdpb.Tenant_SERVING)
	if len(exposed) == 0 || !c.certificatesOnly(v) {
		return nil
	}
	return []*kvdpb.Problem{{
		Kind: kvdpb.Problem_TENANTS_NOT_ISOLATED, Advice: hostAccessAdvice,
		What: fmt.Sprintf("%d tenants (for example, %s) have no client CA, "+
			"so their clients hold certificates that the host cluster accepts "+
			"and are root of every tenant", len(exposed), exposed[0].Name),
	}}
}
