package node

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// placeholderName is the name of the temporary tenant that RetirePorts creates. If the host
	// fails and leaves that tenant behind, the tenant is purged after placeholderExpiry.
	placeholderName   = "retiring-ports"
	placeholderExpiry = 10 * time.Minute
)

// RetirePorts implements kvdpb.TenantAdminServer. It marks ports as used, so that they are never
// assigned automatically. The cluster state remembers every port that a tenant has released, so
// RetirePorts creates a placeholder tenant that takes and releases each port.
func (a *Admin) RetirePorts(ctx context.Context, req *kvdpb.TenantRetirePortsRequest) (*kvdpb.TenantRetirePortsResponse, error) {
	if slices.ContainsFunc(req.Positions, func(p uint32) bool { return p == 0 || p > math.MaxUint16 }) {
		return nil, invalid("a position in --tenant-ports must be between 1 and %d", math.MaxUint16)
	}
	// Skip ports that a tenant holds: they are retired when the tenant releases them.
	known := func(v *clusterstate.View, position uint32) bool {
		return v.TenantPortWasUsed(position) || slices.ContainsFunc(v.Tenants(), func(t *kvdpb.Tenant) bool { return t.Port == position })
	}
	positions := slices.DeleteFunc(slices.Clone(req.Positions), func(p uint32) bool { return known(a.cfg.HostCluster.View(), p) })
	// Below compatibility level 5, the cluster does not remember released ports, so there is
	// nothing to do.
	if a.awaitLevel(ctx, version.Level4); len(positions) == 0 || a.cfg.HostCluster.View().Level() < version.Level5 {
		return &kvdpb.TenantRetirePortsResponse{}, nil
	}
	placeholder, err := a.create(ctx, placeholderName, func(_ *clusterstate.View, t *kvdpb.Tenant) error {
		t.State, t.Restored, t.PurgeUnix = kvdpb.Tenant_RESTORING, true, time.Now().Add(placeholderExpiry).Unix()
		return nil
	})
	if err != nil {
		return nil, err
	}
	defer a.abandon(ctx, placeholder.Number)
	for _, position := range append(positions, 0) {
		if err := change(ctx, a.cfg.HostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
			t := v.Tenant(placeholder.Number)
			if t == nil {
				return nil, refused("not all ports were retired because the record %s was purged: try again", placeholderName)
			}
			if position != 0 && known(v, position) {
				return nil, nil
			}
			next := clusterstate.NextVersion(t)
			next.Port = position
			return put(next), nil
		}); err != nil {
			return nil, err
		}
	}
	return &kvdpb.TenantRetirePortsResponse{}, nil
}
