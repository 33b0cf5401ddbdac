package node

import (
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The clients of a tenant without its own client CA use certificates that the host cluster also
// accepts. If the host cluster has authentication disabled, such a certificate gives root access to
// the host cluster, and thereby to every tenant. A request that would create this situation is
// rejected unless --tenant-allow-host-access is set. A cluster that is already in this situation
// keeps working, and its status shows a warning.

const (
	hostAccessAdvice = "enable authentication in the host cluster (kvctl auth enable), or give each tenant its own --client-ca"
	hostAccessOptOut = "To accept the risk, start the members with --tenant-allow-host-access"
)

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

// checkHostAccess rejects a tenant without a client CA if its clients would get root access to the
// host cluster. It makes two exceptions: another serving tenant already has no CA, or the tenant is
// being undeleted and had no CA before.
func (c *Config) checkHostAccess(v *clusterstate.View, t *kvdpb.Tenant) error {
	if len(t.ClientCa) > 0 || !c.certificatesOnly(v) || c.Flags.Tenants.AllowHostAccess {
		return nil
	}
	before := v.Tenant(t.Number)
	if len(withoutCA(v, kvdpb.Tenant_SERVING)) > 0 || before.GetState() == kvdpb.Tenant_DELETED && len(before.ClientCa) == 0 {
		return nil
	}
	return refused("tenant %s needs a client CA: without one, its clients use certificates that the host cluster accepts too, "+
		"which makes them root of every tenant. To prevent that, %s. %s", t.Name, hostAccessAdvice, hostAccessOptOut)
}

// CheckAuthDisable rejects disabling the host cluster's authentication if that would make the
// clients of a tenant root of the host cluster.
func (t *Tenants) CheckAuthDisable() error {
	return t.survey.cfg.checkAuthDisable(t.survey.cfg.HostCluster.View())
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
