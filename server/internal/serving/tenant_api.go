package serving

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/internal/remote"
	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/metrics"
)

// Root of a tenant is no friend of its hosts. It can do all that concerns the tenant alone, and
// nothing by which it would take more than its limits, reach the hosts' files, or keep a host from
// stopping. Of the hosts it learns their names and zones.

func (s *tenant) restrictAPI(cfg *api.Config) {
	cfg.Cluster, cfg.Membership, cfg.ForceRemove, cfg.Operations = seatPlacement{s.Placement, s}, fixedMembers{}, nil, seatOperations{cfg.Operations}
	cfg.Split, cfg.Status, cfg.SafeToStop, cfg.Progresses, cfg.Debug = s.split, s.status, nil, nil, false
	cfg.Limits = seatLimits{limitService{s.Operations, s.insight}, s}
	cfg.CertificateNames = func() bool { return len(s.Tenant().ClientCa) > 0 && s.Placement.Auth().Enabled() }
	cfg.Collectors = append(cfg.Collectors, metrics.NewOfTenant(s.metricSources()))
	cfg.Tenancy.Tenant, cfg.Tenancy.AdmitWatch, cfg.Tenancy.Turn = true, s.admitWatch, s.Admit
	cfg.Tenancy.Limit, cfg.Tenancy.AdmitAuth = imposedLimit, s.admitAuth
	cfg.Tenancy.Name, cfg.Tenancy.Audit = func() string { return s.Tenant().Name }, s.Host.Log.Named("api")
	if names := &s.Config.Tenants; names.Domain != "" {
		cfg.Tenancy.Whose = whose(names, func(name string) bool { return name == s.Tenant().Name })
	}
}

// whose tells whose the name of a host is, for a cluster that knows its own.
func whose(names *config.Tenants, own func(name string) bool) func(host string) api.Name {
	return func(host string) api.Name {
		switch name, below := names.Below(host); {
		case !below:
			return api.AnybodysName
		case own(name):
			return api.OwnName
		}
		return api.ForeignName
	}
}

func (s *tenant) admitWatch() error {
	if most := s.Tenant().Limits.GetWatches(); most != 0 && uint64(s.Hub.Stats().Watchers) >= most {
		s.refusedWatches.Add(1)
		return fmt.Errorf("kvd: too many watches: the tenant has reached its limit --watches of %d on this member", most)
	}
	return nil
}

// maxAuthBytes limits a tenant's users, roles and permissions, which every member keeps in memory
// and which do not count toward the quota.
const maxAuthBytes = 8 << 20

// authCopies is the memory that users and roles take, as a multiple of their encoded size.
const authCopies = 4

// chargeAuth updates the memory that users and roles are charged for, and returns their size.
func (s *tenant) chargeAuth() (bytes int) {
	bytes = proto.Size(s.Placement.Auth().Proto())
	s.authMemory.Set(authCopies * int64(bytes))
	return bytes
}

// smallAuthBytes is what a tenant may store of users and roles however little memory it has left.
const smallAuthBytes = 64 << 10

func (s *tenant) admitAuth() error {
	bytes := s.chargeAuth()
	if bytes > smallAuthBytes && s.Memory.Sessions.Full(room.ForState) {
		return room.ErrExhausted
	}
	if bytes >= maxAuthBytes {
		return status.Errorf(codes.FailedPrecondition, "kvd: the tenant's users, roles and permissions have reached the limit of %d MiB: delete some first", maxAuthBytes>>20)
	}
	return nil
}

// split keeps the tenant's users to its limit of shards.
func (s *tenant) split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	select {
	case s.splitting <- struct{}{}:
		defer func() { <-s.splitting }()
	case <-ctx.Done():
		return nil, nil, status.FromContextError(ctx.Err()).Err()
	}
	m := s.Placement.Map()
	if most := s.Tenant().Limits.GetShards(); most != 0 && uint64(m.Len()+len(m.Seeding())) >= most {
		return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: cannot split: the tenant has reached its limit --shards of %d", most)
	}
	return s.Operations.Split(ctx, key)
}

// seatPlacement is a tenant's placement node, which shows the full disks of its hosts as alarms of
// its own: they are not written into a thousand logs.
type seatPlacement struct {
	*placement.Node
	s *tenant
}

func (p seatPlacement) StandingAlarms() []*kvdpb.Alarm {
	return append(slices.Clip(p.Node.StandingAlarms()), p.s.hostAlarms()...)
}

// ClearAlarm fails if the alarm stays active because a host's disk is full.
func (p seatPlacement) ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error {
	imposed := slices.ContainsFunc(p.s.hostAlarms(), func(h *kvdpb.Alarm) bool { return h.Member == a.Member && h.Type == a.Type })
	if err := p.Node.ClearAlarm(ctx, a, anyCause); err != nil || !imposed || !anyCause {
		return err
	}
	return status.Error(codes.FailedPrecondition, "kvd: cannot disarm the alarm: the disk of a host is nearly full; the alarm ends when the host has free space")
}

// hostAlarms returns the disk alarms of the tenant's hosts as alarms of the tenant's members.
func (s *tenant) hostAlarms() (all []*kvdpb.Alarm) {
	for _, a := range s.HostCluster.StandingAlarms() {
		if member, seat := clusterstate.SeatOn(s.Tenant(), a.Member); seat != nil && a.Cause == kvdpb.Alarm_DISK {
			all = append(all, &kvdpb.Alarm{Member: member, Type: a.Type, Cause: a.Cause})
		}
	}
	return all
}

var errFixedMembers = status.Error(codes.FailedPrecondition, "kvd: cannot change the members of a tenant, whose members follow its hosts: change the members of the host cluster")

// fixedMembers is api.Membership for who cannot change them.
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

// seatOperations leaves to root of the first cluster what takes a replica away, or changes how
// much the tenant takes of its hosts.
type seatOperations struct{ api.Operations }

func forAdministrators(ctx context.Context, what string) error {
	if remote.IsAdministrator(ctx) {
		return nil
	}
	return status.Errorf(codes.PermissionDenied, "kvd: in a tenant, only an administrator of the host cluster can %s, using kvctl --tenant", what)
}

func (o seatOperations) Move(ctx context.Context, shard, from, to uint64, wait bool) (uint64, error) {
	if err := forAdministrators(ctx, "move a replica"); err != nil {
		return 0, err
	}
	return o.Operations.Move(ctx, shard, from, to, wait)
}

func (o seatOperations) Rebuild(ctx context.Context, shard, member uint64, wait bool) (rebuilt, replica uint64, err error) {
	if err := forAdministrators(ctx, "rebuild a replica"); err != nil {
		return 0, 0, err
	}
	return o.Operations.Rebuild(ctx, shard, member, wait)
}

// Settings hides the backup target, a path or bucket of the hosts, from the tenant's own users.
func (o seatOperations) Settings(ctx context.Context) ([]clusterstate.Setting, error) {
	all, err := o.Operations.Settings(ctx)
	for i, one := range all {
		if one.Name == "backup-target" && one.Value != "" && !remote.IsAdministrator(ctx) {
			all[i].Value = hidden
		}
	}
	return all, err
}

func (o seatOperations) ChangeSetting(ctx context.Context, name, value string, reset bool) (clusterstate.Setting, error) {
	switch name {
	case "replicas", "repair":
		return clusterstate.Setting{}, status.Errorf(codes.FailedPrecondition, "kvd: %s cannot be set in a tenant: every member of a tenant holds a replica of every shard", name)
	case "history-seconds": // history counts for the quota
	default:
		if err := forAdministrators(ctx, "change this setting"); err != nil {
			return clusterstate.Setting{}, err
		}
	}
	return o.Operations.ChangeSetting(ctx, name, value, reset)
}
