package tenant

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// changeTimeout limits one change of the tenant records, including its retries.
const changeTimeout = 30 * time.Second

// change updates the tenant records with optimistic concurrency. decide derives the update from the
// newest cluster state, and is called again if another update came first. If decide returns nil,
// there is nothing to do. When change returns successfully, this host has applied the update.
// Errors are gRPC statuses.
func change(ctx context.Context, hostCluster *placement.Node, decide func(*clusterstate.View) (*kvdpb.ChangeTenants, error)) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if err := hostCluster.Barrier(ctx); err != nil {
		return outcomeUnknown(err)
	}
	for {
		c, err := decide(hostCluster.View())
		if c == nil || err != nil {
			return err
		}
		if stale, err := propose(ctx, hostCluster, c); !stale {
			return err
		}
	}
}

// propose proposes one change of the tenant records, and then brings this host's view up to date.
// stale is true if the change was rejected because it was derived from an outdated view.
func propose(ctx context.Context, hostCluster *placement.Node, c *kvdpb.ChangeTenants) (stale bool, err error) {
	repeated, err := hostCluster.UpdateRepeated(ctx, clusterstate.Command(c))
	rejected, isRejection := errors.AsType[*placement.RejectedError](err)
	if err != nil && !isRejection {
		return false, outcomeUnknown(err)
	}
	if err := hostCluster.Barrier(ctx); err != nil {
		return false, outcomeUnknown(err)
	}
	if !isRejection {
		return false, nil
	}
	if repeated {
		// The proposal was sent more than once, so the rejection may only mean that an earlier
		// attempt succeeded. Retrying could then apply the change twice, or apply it to another
		// tenant of the same name.
		switch fateOf(hostCluster.View(), c) {
		case placement.Applied:
			return false, nil
		case placement.Unknown:
			return false, outcomeUnknown(err)
		}
	}
	if rejected.Rejection == kvdpb.PlacementResult_STALE {
		return true, nil
	}
	return false, refused("%s", rejected.Reason)
}

// fateOf determines from an up-to-date view whether change c was applied. A change is atomic, and
// each version of a tenant record is written only once, so a single record that contradicts c
// proves that c was not applied.
func fateOf(v *clusterstate.View, c *kvdpb.ChangeTenants) placement.Fate {
	fate := placement.Applied
	for _, t := range c.Drop {
		if v.Tenant(t.Number) != nil {
			return placement.NotAppended
		}
	}
	for _, t := range c.Put {
		switch now := v.Tenant(t.Number); {
		case proto.Equal(now, t):
		case now == nil && t.Number <= v.LastTenant(), now.GetClusterId() == t.ClusterId && now.GetVersion() > t.Version:
			fate = placement.Unknown
		default:
			return placement.NotAppended
		}
	}
	return fate
}

// outcomeUnknown returns the error for a change with an unknown outcome. Its code is not
// DeadlineExceeded, because clientv3 would then repeat the change.
func outcomeUnknown(err error) error {
	return status.Errorf(codes.Unavailable,
		"kvd: the cluster did not respond; check with `kvctl tenant list --deleted` whether the change was applied: %v", err)
}

func put(all ...*kvdpb.Tenant) *kvdpb.ChangeTenants { return &kvdpb.ChangeTenants{Put: all} }

func drop(t *kvdpb.Tenant) *kvdpb.ChangeTenants {
	return &kvdpb.ChangeTenants{Drop: []*kvdpb.Tenant{{Number: t.Number, Version: t.Version}}}
}

// changeMember edits one member's entry in a tenant's record. fn reports whether it has changed
// anything.
func changeMember(ctx context.Context, hostCluster *placement.Node, number uint32, member uint64, fn func(*kvdpb.Seat) bool) error {
	return change(ctx, hostCluster, func(v *clusterstate.View) (*kvdpb.ChangeTenants, error) {
		if clusterstate.TenantMemberOf(v.Tenant(number), member) == nil {
			return nil, nil
		}
		next := clusterstate.NextVersion(v.Tenant(number))
		if !fn(clusterstate.TenantMemberOf(next, member)) {
			return nil, nil
		}
		return put(next), nil
	})
}

// plan returns the planner that assigns tenant members to hosts, based on v and on the hosts'
// health as this host sees it.
func (c *Config) plan(v *clusterstate.View) *scheduler.TenantPlan {
	snap := c.HostCluster.Snapshot(v)
	return snap.TenantPlan()
}

// planWithSpace is like plan, but also considers disk space if tenants may be copied. fresh is
// described at [placement.Node.Space].
func (c *Config) planWithSpace(v *clusterstate.View, fresh bool) *scheduler.TenantPlan {
	snap := c.HostCluster.Snapshot(v)
	return snap.TenantPlanWithSpace(fresh)
}
