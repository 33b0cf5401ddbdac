package server

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/feature/admin"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/metrics"
)

// role returns the API configuration of a tenant. The hosts do not trust a tenant's root user. That
// user can do anything that affects only the tenant, but cannot exceed the tenant's limits, reach
// the hosts' files, or keep a host from stopping. A tenant learns only the names and zones of its
// hosts.
func (s *tenantRole) role() role {
	view, name := tenantPlacement{s.Placement, s}, func() string { return s.Tenant().Name }
	r := role{
		cluster: view, membership: fixedMembers{}, hostAlarms: s.hostAlarms, newCollector: metrics.NewOfTenant,
		certificateNames: func() bool { return len(s.Tenant().ClientCa) > 0 && s.Placement.Auth().Enabled() },
		shards: admin.ShardServiceConfig{
			Router: s.Router, Cluster: view, Alive: s.Alive,
			Operations: tenantOperations{s.Operations}, SplitAt: s.split, Remove: fixedMembers{}.RemoveMember,
		},
		tenancy: api.Tenancy{
			Tenant: true, Name: name, Audit: s.Host.Log.Named("api"), Limit: imposedLimit,
			AdmitWatch: s.admitWatch, AdmitAuth: s.admitAuth, Responses: s.Host.Responses, Memory: s.Memory, Bulk: s.Admission,
			CheckAuthDisable: func() error { return tenant.CheckTenantAuthDisable(s.HostCluster.View(), s.Tenant()) },
			CheckRequest: func(_ context.Context, req any) error {
				return tenant.CheckTenantRequest(s.Config, s.HostCluster.View(), req)
			},
		},
	}
	if s.Config.Tenants.Domain != "" {
		r.tenancy.Whose = func(host string) api.Name {
			switch requested, below := s.Config.Tenants.Below(host); {
			case !below:
				return api.AnybodysName
			case requested == name():
				return api.OwnName
			}
			return api.ForeignName
		}
	}
	return r
}

func (s *tenantRole) admitWatch() error {
	if limit := s.Tenant().Limits.GetWatches(); limit != 0 && uint64(s.Hub.Stats().Watchers) >= limit {
		s.refusedWatches.Add(1)
		return fmt.Errorf("kvd: too many watches: the tenant has reached its limit --watches of %d on this member", limit)
	}
	return nil
}

// maxAuthBytes limits a tenant's users, roles and permissions, which every member keeps in memory
// and which do not count toward the quota.
const maxAuthBytes = 8 << 20

// Users and roles take authCopies times their encoded size in memory, but at least authEntryBytes
// for each user, role and permission.
const authCopies, authEntryBytes = 4, 96

// measureAuth returns the encoded size of users and roles, and the memory that they take.
func measureAuth(users *kvdpb.AuthState) (bytes int, memory int64) {
	bytes = proto.Size(users)
	entries := len(users.Users) + len(users.Roles)
	for _, r := range users.Roles {
		entries += len(r.Permissions)
	}
	return bytes, int64(max(authCopies*bytes, authEntryBytes*entries))
}

// chargeAuth charges the current size of the tenant's users and roles to its memory budget, and
// returns their encoded size.
func (s *tenantRole) chargeAuth() int {
	bytes, memory := measureAuth(s.Placement.Auth().Proto())
	s.authMemory.Set(memory)
	return bytes
}

// smallAuthBytes is the size of users and roles that a tenant may store even if its memory budget
// is used up.
const smallAuthBytes = 64 << 10

func (s *tenantRole) admitAuth() error {
	bytes := s.chargeAuth()
	if bytes > smallAuthBytes {
		if err := s.Memory.Sessions.Charge(0, memlimit.ForState); err != nil {
			return err
		}
	}
	if bytes >= maxAuthBytes {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: the tenant's users, roles and permissions have reached the limit of %d MiB: delete some first", maxAuthBytes>>20)
	}
	return nil
}

// admitUsers returns an error unless the tenant may replace its users and roles with imported ones.
func (s *tenantRole) admitUsers(users *kvdpb.AuthState) error {
	bytes, memory := measureAuth(users)
	if bytes > maxAuthBytes {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: cannot import %d bytes of users, roles and permissions: a tenant's limit is %d MiB", bytes, maxAuthBytes>>20)
	}
	_, present := measureAuth(s.Placement.Auth().Proto())
	s.authMemory.Set(present)
	if memory <= max(present, authCopies*smallAuthBytes) {
		return nil
	}
	return s.authMemory.Grow(memory-present, memlimit.ForState)
}

// split splits a shard at key, unless the tenant has reached its limit on the number of shards.
func (s *tenantRole) split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	select {
	case s.splitting <- struct{}{}:
		defer func() { <-s.splitting }()
	case <-ctx.Done():
		return nil, nil, status.FromContextError(ctx.Err()).Err()
	}
	m := s.Placement.Map()
	if limit := s.Tenant().Limits.GetShards(); limit != 0 && uint64(m.Len()+len(m.Seeding())) >= limit {
		return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: cannot split: the tenant has reached its limit --shards of %d", limit)
	}
	return s.Operations.Split(ctx, key)
}

// tenantPlacement wraps a tenant's placement node. It adds the hosts' disk alarms to the tenant's
// own alarms, so that a host's alarm does not have to be written to the Raft log of every tenant.
type tenantPlacement struct {
	*placement.Node
	s *tenantRole
}

func (p tenantPlacement) ActiveAlarms() []*kvdpb.Alarm {
	return append(slices.Clip(p.Node.ActiveAlarms()), p.s.hostAlarms()...)
}

// ClearAlarm disarms one of the tenant's alarms. It fails if the alarm stays active anyway because
// a host's disk is full.
func (p tenantPlacement) ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error {
	imposed := slices.ContainsFunc(p.s.hostAlarms(), func(h *kvdpb.Alarm) bool { return h.Member == a.Member && h.Type == a.Type })
	if err := p.Node.ClearAlarm(ctx, a, anyCause); err != nil || !imposed || !anyCause {
		return err
	}
	return status.Error(codes.FailedPrecondition,
		"kvd: cannot disarm the alarm: the disk of a host is nearly full; the alarm ends when the host has free space")
}

// hostAlarms returns the disk alarms of the tenant's hosts as alarms of the tenant's members.
func (s *tenantRole) hostAlarms() (all []*kvdpb.Alarm) {
	for _, a := range s.HostCluster.ActiveAlarms() {
		if member, tenantMember := clusterstate.TenantMemberOn(s.Tenant(), a.Member); tenantMember != nil && a.Cause == kvdpb.Alarm_DISK {
			all = append(all, &kvdpb.Alarm{Member: member, Type: a.Type, Cause: a.Cause})
		}
	}
	return all
}

var errFixedMembers = status.Error(codes.FailedPrecondition,
	"kvd: cannot change the members of a tenant, whose members follow its hosts: change the members of the host cluster")

// fixedMembers is an api.Membership that rejects all changes.
type fixedMembers struct{}

func (fixedMembers) AddMember(context.Context, []string, bool) (*kvdpb.Member, []*kvdpb.Member, error) {
	return nil, nil, errFixedMembers
}

func (fixedMembers) RemoveMember(context.Context, uint64) ([]*kvdpb.Member, error) {
	return nil, errFixedMembers
}

func (fixedMembers) UpdateMember(context.Context, uint64, []string) ([]*kvdpb.Member, error) {
	return nil, errFixedMembers
}

func (fixedMembers) PromoteMember(context.Context, uint64) ([]*kvdpb.Member, error) {
	return nil, errFixedMembers
}

// tenantOperations wraps a tenant's shard operations. Only administrators of the host cluster may
// run the operations that remove a replica or change how the tenant uses its hosts.
type tenantOperations struct{ admin.ShardOperations }

func requireAdministrator(ctx context.Context, what string) error {
	if reqctx.IsAdministrator(ctx) {
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "kvd: in a tenant, only an administrator of the host cluster can %s, using kvctl --tenant", what)
}

func (o tenantOperations) Move(ctx context.Context, shard, from, to uint64, wait bool) (uint64, error) {
	if err := requireAdministrator(ctx, "move a replica"); err != nil {
		return 0, err
	}
	return o.ShardOperations.Move(ctx, shard, from, to, wait)
}

func (o tenantOperations) Rebuild(ctx context.Context, shard, member uint64, wait bool) (rebuilt, replica uint64, err error) {
	if err := requireAdministrator(ctx, "rebuild a replica"); err != nil {
		return 0, 0, err
	}
	return o.ShardOperations.Rebuild(ctx, shard, member, wait)
}

// Settings returns the tenant's settings. It hides the backup target from the tenant's own users,
// because the target is a path or bucket that belongs to the hosts.
func (o tenantOperations) Settings(ctx context.Context) ([]clusterstate.Setting, error) {
	all, err := o.ShardOperations.Settings(ctx)
	for i, one := range all {
		if one.Name == "backup-target" && one.Value != "" && !reqctx.IsAdministrator(ctx) {
			all[i].Value = reqctx.HiddenFromTenants
		}
	}
	return all, err
}

func (o tenantOperations) ChangeSetting(ctx context.Context, name, value string, reset bool) (clusterstate.Setting, error) {
	switch name {
	case "replicas", "repair":
		return clusterstate.Setting{}, status.Errorf(codes.FailedPrecondition,
			"kvd: %s cannot be set in a tenant: every member of a tenant holds a replica of every shard", name)
	case "copy-bytes-per-second":
		return clusterstate.Setting{}, status.Errorf(codes.FailedPrecondition,
			"kvd: %s cannot be set in a tenant: set it in the host cluster, whose limit covers all tenants", name)
	case "history-seconds": // allowed, because history counts toward the quota
	default:
		if err := requireAdministrator(ctx, "change this setting"); err != nil {
			return clusterstate.Setting{}, err
		}
	}
	return o.ShardOperations.ChangeSetting(ctx, name, value, reset)
}
