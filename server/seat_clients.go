package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/internal/remote"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/metrics"
	"github.com/kvd-io/kvd/server/safety"
	"github.com/kvd-io/kvd/server/space"
)

// Root of a tenant is no friend of its hosts. It can do all that concerns the tenant alone, and
// nothing by which it would take more than its limits, reach the hosts' files, or keep a host from
// stopping. Of the hosts it learns their names and zones.

func (s *seat) shapeSafety(*safety.Config) {}

func (s *seat) shapeSpace(cfg *space.Config) { cfg.Alarms = seatPlacement{s.placement, s} }

func (s *seat) shapeAPI(cfg *api.Config) error {
	cfg.Cluster, cfg.Membership, cfg.ForceRemove, cfg.Operations = seatPlacement{s.placement, s}, fixedMembers{}, nil, seatOperations{cfg.Operations}
	cfg.Split, cfg.Status, cfg.SafeToStop, cfg.Progresses, cfg.Debug = s.split, s.status, nil, nil, false
	cfg.CertificateNames = func() bool { return len(s.record().ClientCa) > 0 && s.placement.Auth().Enabled() }
	cfg.Collectors = append(cfg.Collectors, metrics.NewOfTenant(s.metricSources()))
	cfg.Tenancy.Tenant, cfg.Tenancy.AdmitWatch, cfg.Tenancy.Turn = true, s.admitWatch, s.host.fair.Line().Enter
	if names := &s.cfg.Tenants; names.Domain != "" {
		cfg.Tenancy.Whose = whose(names, func(name string) bool { return name == s.record().Name })
	}
	return nil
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

func (s *seat) admitWatch() error {
	if most := s.record().Limits.GetWatches(); most != 0 && uint64(s.hub.Stats().Watchers) >= most {
		s.refusedWatches.Add(1)
		return fmt.Errorf("kvd: the tenant has %d watches at this member, as many as its limit --watches allows", most)
	}
	return nil
}

// split keeps the tenant's users to its limit of shards.
func (s *seat) split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	select {
	case s.splitting <- struct{}{}:
		defer func() { <-s.splitting }()
	case <-ctx.Done():
		return nil, nil, status.FromContextError(ctx.Err()).Err()
	}
	m := s.placement.Map()
	if most := s.record().Limits.GetShards(); most != 0 && uint64(m.Len()+len(m.Seeding())) >= most {
		return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: the tenant has as many shards as its limit --shards allows: %d", most)
	}
	return s.operations.Split(ctx, key)
}

// status is the tenant's, without what tells of the process, and with advice that it can follow.
func (s *seat) status(ctx context.Context, req *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	resp, err := s.condition.Status(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, m := range resp.Members {
		if w := m.Report.GetWork(); w != nil {
			w.CpuMicros, w.Cpus, w.MemoryBytes = 0, 0, 0
		}
	}
	for _, p := range resp.Problems {
		p.What = strings.Replace(p.What, "--quota-backend-bytes", "the tenant's limit --bytes", 1)
		if strings.HasPrefix(p.Command, "kvctl member ") || p.Kind == kvdpb.Problem_MEMBER_DOWN || p.Kind == kvdpb.Problem_MEMBER_SILENT {
			p.Advice, p.Command = "that is up to who runs the hosts of this tenant", ""
		}
	}
	return resp, nil
}

// seatPlacement is a tenant's placement node, which shows the full disks of its hosts as alarms of
// its own: they are not written into a thousand logs.
type seatPlacement struct {
	*placement.Node
	s *seat
}

func (p seatPlacement) StandingAlarms() []*kvdpb.Alarm {
	all := p.Node.StandingAlarms()
	for _, a := range p.s.host.first.placement.StandingAlarms() {
		if member, seat := clusterstate.SeatOn(p.s.record(), a.Member); seat != nil && a.Cause == kvdpb.Alarm_DISK {
			all = append(slices.Clip(all), &kvdpb.Alarm{Member: member, Type: a.Type, Cause: a.Cause})
		}
	}
	return all
}

var errFixedMembers = status.Error(codes.FailedPrecondition, "kvd: this is a tenant, whose members follow its hosts: change those of the first cluster")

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
	return status.Errorf(codes.PermissionDenied, "kvd: in a tenant %s is up to who runs its hosts, by kvctl --tenant", what)
}

func (o seatOperations) Move(ctx context.Context, shard, from, to uint64, wait bool) (uint64, error) {
	if err := forAdministrators(ctx, "the move of a replica"); err != nil {
		return 0, err
	}
	return o.Operations.Move(ctx, shard, from, to, wait)
}

func (o seatOperations) Rebuild(ctx context.Context, shard, member uint64, wait bool) (rebuilt, replica uint64, err error) {
	if err := forAdministrators(ctx, "making a replica anew"); err != nil {
		return 0, 0, err
	}
	return o.Operations.Rebuild(ctx, shard, member, wait)
}

func (o seatOperations) ChangeSetting(ctx context.Context, name, value string, reset bool) (clusterstate.Setting, error) {
	switch name {
	case "replicas", "repair":
		return clusterstate.Setting{}, status.Errorf(codes.FailedPrecondition, "kvd: a tenant has a replica of each shard on each seat: %s cannot be set", name)
	case "history-seconds": // history counts for the quota
	default:
		if err := forAdministrators(ctx, "this setting"); err != nil {
			return clusterstate.Setting{}, err
		}
	}
	return o.Operations.ChangeSetting(ctx, name, value, reset)
}
