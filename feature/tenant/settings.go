package tenant

import (
	"fmt"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// maxTenants limits the number of tenants, including deleted ones.
	maxTenants = 20000
	// maxLimit is the highest value of a tenant limit. It keeps sums of limits from overflowing.
	maxLimit = math.MaxInt64 >> 8
)

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, "kvd: "+format, args...)
}

func refused(format string, args ...any) error {
	return status.Errorf(codes.FailedPrecondition, "kvd: "+format, args...)
}

func checkName(name string) error {
	if !config.IsLabel(name) {
		return invalid("%.80q cannot be a tenant's name: use a DNS label of up to 63 lowercase letters, digits and inner hyphens", name)
	}
	return nil
}

// checkNameFree rejects a name that is invalid or belongs to a tenant in service.
func checkNameFree(v *clusterstate.View, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	if v.TenantNamed(name) != nil {
		return status.Errorf(codes.AlreadyExists, "kvd: tenant %s already exists", name)
	}
	return nil
}

// applySettings applies the settings in a request to tenant record t.
func (c *Config) applySettings(v *clusterstate.View, t *kvdpb.Tenant, s *kvdpb.TenantSettings) (err error) {
	if s == nil {
		return nil
	}
	for _, l := range []struct{ to, given *uint64 }{
		{&t.Limits.Bytes, s.Bytes}, {&t.Limits.Requests, s.Requests}, {&t.Limits.Writes, s.Writes}, {&t.Limits.Traffic, s.Traffic},
		{&t.Limits.Connections, s.Connections}, {&t.Limits.Watches, s.Watches}, {&t.Limits.Shards, s.Shards},
	} {
		if *l.to = clusterstate.OrDefault(l.given, *l.to); *l.to > maxLimit {
			return invalid("the limit %d is too large: use 0 for no limit", *l.to)
		}
	}
	if s.ClientCa != nil {
		if t.ClientCa, err = tenantspec.CleanCA(s.ClientCa); err != nil {
			return invalid("%v", err)
		}
		t.ReservedCaKeys = keysToReserve(t.ClientCa)
	}
	switch {
	case s.GetOpen() && len(t.ClientCa) > 0:
		return invalid("tenant %s cannot be open, because it has a client CA: remove the CA with --client-ca '', or omit --open", t.Name)
	case s.GetOpen() && v.Level() < version.Level11:
		return refused("--open requires cluster compatibility level %d, but the cluster is at level %d, which closes no tenant: "+
			"finish the upgrade (see `kvctl cluster versions`), and then run the command again", version.Level11, v.Level())
	}
	t.Open = clusterstate.OrDefault(s.Open, t.Open) && len(t.ClientCa) == 0
	switch {
	case s.PortPosition != 0:
		t.Port, err = c.chosenPort(v, t, uint32(min(int64(c.Flags.Tenants.FirstPort)+int64(s.PortPosition)-1, math.MaxUint32)))
	case s.PortNumber != nil:
		t.Port, err = c.chosenPort(v, t, *s.PortNumber)
	case s.Port == nil:
	case !*s.Port:
		t.Port = 0
	case t.Port == 0:
		t.Port, err = c.freePort(v, t.Number)
	}
	return err
}

var errNoPorts = refused("cannot assign a port: start the members with --tenant-ports first")

// chosenPort returns the position in --tenant-ports of a port that the caller has selected.
func (c *Config) chosenPort(v *clusterstate.View, t *kvdpb.Tenant, port uint32) (uint32, error) {
	flags := &c.Flags.Tenants
	if flags.Ports() == 0 {
		return 0, errNoPorts
	}
	if int64(port) < int64(flags.FirstPort) || int64(port) > int64(flags.LastPort) {
		return 0, invalid("port %d is outside --tenant-ports %d-%d of this member", port, flags.FirstPort, flags.LastPort)
	}
	position := port - uint32(flags.FirstPort) + 1
	for _, other := range v.Tenants() {
		switch {
		case other.Port != position || other.Number == t.Number || t.Port == position:
		case other.State == kvdpb.Tenant_DELETED:
			return 0, refused("port %d belongs to the deleted tenant %s: undelete or purge that tenant, or choose another port",
				port, other.Name)
		default:
			return 0, refused("port %d belongs to tenant %s: choose another port", port, other.Name)
		}
	}
	return position, nil
}

// freePort returns a position in --tenant-ports that no tenant has had, so that the clients of a
// purged tenant do not reach a new one.
func (c *Config) freePort(v *clusterstate.View, number uint32) (uint32, error) {
	n := uint32(c.Flags.Tenants.Ports())
	if n == 0 {
		return 0, errNoPorts
	}
	taken := map[uint32]bool{}
	for _, t := range v.Tenants() {
		taken[t.Port] = true
	}
	released := uint32(0)
	for i := range n {
		switch position := (number-1+i)%n + 1; {
		case taken[position]:
		case !v.TenantPortWasUsed(position):
			return position, nil
		case released == 0:
			released = position
		}
	}
	if released != 0 {
		return 0, refused("every free port in --tenant-ports has belonged to another tenant, whose clients may still connect to it: "+
			"raise the last port of --tenant-ports, or make sure that those clients are gone and reuse a port with --port=%d",
			c.Flags.Tenants.Port(released))
	}
	return 0, refused("all %d ports in --tenant-ports are taken, including those of deleted tenants: "+
		"purge deleted tenants, raise the last port of the range, or use --port=false", n)
}

// notes returns warnings for the caller who has created or changed a tenant. closed says
// whether the tenant admits no clients.
func (c *Config) notes(t *kvdpb.Tenant, closed bool) (notes []string) {
	if t.State != kvdpb.Tenant_SERVING {
		return nil
	}
	if t.Port == 0 && c.Flags.Tenants.Domain == "" {
		notes = append(notes, "the tenant has no port and the members have no --tenant-domain, "+
			"so only kvctl --tenant "+t.Name+" can reach it")
	}
	if len(t.ClientCa) > 0 && c.TLS == nil {
		notes = append(notes, "the tenant has a client CA, but this member serves clients without TLS, "+
			"so no client can connect through it")
	}
	if issuer := missingIssuer(t.ClientCa); issuer != "" {
		risk := "the peer CA, or this tenant's certificates are valid on the peer port"
		if len(t.ReservedCaKeys) == 0 {
			risk = "the members' CA or to another tenant's CA, or this tenant's certificates are valid there too"
		}
		notes = append(notes, "the client CA was issued by "+issuer+", which is not in the file: "+
			"make sure that it does not chain to "+risk)
	}
	switch {
	case closed:
		notes = append(notes, fmt.Sprintf("the tenant admits no clients yet: %s `%s`", closedAdvice(t), openCommand(t)))
	case c.HostCluster.Auth().Enabled():
	case !c.requiresCertificates():
		notes = append(notes, "the host cluster has neither authentication nor client certificates: "+
			"any client that reaches it is root of every tenant")
	case len(t.ClientCa) == 0:
		notes = append(notes, "WARNING: this tenant's clients need a certificate that the host cluster accepts too, "+
			"which makes them root of every tenant: "+
			hostAccessAdvice)
	}
	return notes
}
