package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/version"
)

// A tenant member consists of a cluster's data path and its client API. It is built by the same
// code as the host cluster, but with different cluster.Options. Package feature/tenant decides when
// it starts and stops.

// watchRingBytes limits the recent events that a tenant member keeps in memory for watches.
const watchRingBytes = 2 << 20

// tenantFactory opens the tenant members (seats) of one host.
type tenantFactory struct {
	HostCluster *cluster.Cluster
	Tunnels     *groups.Tunnels
	Monitor     *hostMonitor
	// Memory provides the memory budgets of the host's tenants.
	Memory *memlimit.Pools
}

// tenantMember implements tenant.Member.
type tenantMember struct {
	*service
	background background
	caughtUp   chan struct{}
	// startAPI and stopAPI act only on their first call.
	startAPI, stopAPI func()
	// visited is set by the first client connection, and joined once the member has caught up.
	visited, joined atomic.Bool
}

// Open implements tenant.Runtime.Open.
func (f *tenantFactory) Open(place tenant.Place) (tenant.Member, error) {
	s, err := f.open(place)
	if err != nil {
		return nil, markPermanent(err)
	}
	return s, nil
}

func (f *tenantFactory) open(place tenant.Place) (*tenantMember, error) {
	h, t := f.HostCluster.Host, place.Record()
	raft := groups.Set{Raft: h.Raft, Cluster: t.Number, Record: place.Record, Unattended: place.Unattended}
	id, err := identify(place, raft)
	if err == nil && id.Fresh && place.MustExist {
		err = errors.New("it has no Raft log, and this host has not caught up with the host cluster")
	}
	if err == nil && id.Fresh { // a new tenant member has two stores: the placement group and one shard
		err = errors.Join(h.Descriptors.Shard(), h.Descriptors.Shard())
	}
	if err != nil {
		return nil, err
	}
	mesh, memory := f.Tunnels.New(place.Member, place.Record), f.Memory.Open()
	c, err := cluster.Open(h, cluster.Options{
		Identity: id, Dir: place.Dir, LevelMark: hostLevel{h.Dir}, Groups: raft, Mesh: mesh,
		Logger:     h.Log.With(zap.String("tenant", t.Name), zap.Uint32("tenant-number", t.Number)),
		Fail:       func(err error) { place.Fail(markPermanent(err)) },
		ClientURLs: func() []string { return h.Config.TenantURLs(place.Record().Name, place.Record().Port) },
		FindZone: func(context.Context) (string, error) {
			return f.HostCluster.Placement.View().Zone(h.Identity.Member), nil
		},
		// Tenants always use simple tokens, which are signed with the tenant's own secret; with
		// JWT, all tenants would share one key. Client certificate authentication is safe to
		// enable, because a tenant member sees only certificates that the tenant's own CA has
		// signed.
		AuthToken: "simple", ClientCertAuth: true,
		Tenant: place.Record, HostCluster: f.HostCluster.Placement, Restartable: true,
		WatchRingBytes: watchRingBytes, Memory: memory, Admission: h.Admission.Tenant(),
	})
	if err != nil {
		memory.Close()
		return nil, err
	}
	server, err := openService(c, hostComponents{})
	if err != nil {
		c.Close()
		memory.Close()
		return nil, err
	}
	mesh.Listen(c.Receiver())
	c.OnClose(mesh.Close)
	server.Start()
	f.Monitor.Add(server)
	return &tenantMember{
		service: server, caughtUp: make(chan struct{}),
		startAPI: sync.OnceFunc(func() { c.LogError("serve clients", server.API.Start()) }),
		stopAPI:  sync.OnceFunc(func() { server.API.Stop(clientGrace(c.Config.ElectionTimeout)) }),
	}, nil
}

// identify derives a tenant member's identity from the tenant's record and, for a restored tenant,
// from the restored data.
func identify(place tenant.Place, raft groups.Set) (id *joining.Identity, err error) {
	t := place.Record()
	replica := clusterstate.TenantMemberOf(t, place.Member).Replica
	id = &joining.Identity{Cluster: t.ClusterId, Member: place.Member, Fresh: !raft.HasReplica(placement.Shard, replica)}
	if id.Incarnation, err = datadir.NewIncarnation(); err != nil {
		return nil, err
	}
	switch {
	case place.Member > t.ClusterId+uint64(t.Founders):
		id.Replica = replica
	case !t.Restored:
		id.Bootstrap, err = clusterstate.TenantBootstrap(t, nil)
	default:
		bootstrap, err := backup.ReadBootstrap(place.Dir)
		if bootstrap == nil || bootstrap.Cluster.ID != t.ClusterId {
			return nil, errors.Join(&cluster.CorruptStateError{Dir: place.Dir, Err: errors.New("the restored data is missing")}, err)
		}
		id.Bootstrap = bootstrap.Cluster
	}
	return id, err
}

// markPermanent wraps err with tenant.Permanent if it means that the tenant member can never
// run again: its state is corrupt, or it was removed.
func markPermanent(err error) error {
	if corrupt, ok := errors.AsType[*cluster.CorruptStateError](err); ok {
		return tenant.Permanent(fmt.Errorf("its state in %s is corrupt: %w", corrupt.Dir, corrupt.Err))
	}
	if errors.Is(err, joining.ErrRemoved) || errors.Is(err, multiraft.ErrRemoved) {
		return tenant.Permanent(errors.New("it was removed from the tenant"))
	}
	return err
}

// hostLevel implements cluster.LevelMark for a tenant. Only the host cluster records its
// compatibility level in the data directory. A tenant must not use newer formats than the directory
// records, so hostLevel rejects a level above the host cluster's.
type hostLevel struct{ *datadir.Dir }

func (m hostLevel) Raise(level version.Level) error {
	if level > m.Level() {
		return fmt.Errorf("the host cluster is at level %d", m.Level())
	}
	return nil
}

// Join implements tenant.Member.
func (s *tenantMember) Join(ctx context.Context) error {
	if err := s.Cluster.Join(ctx); err != nil {
		return err
	}
	s.Go(func(ctx context.Context) {
		defer close(s.caughtUp)
		s.Safety.BecomeReady(ctx)
	})
	if !s.Identity.Fresh || s.Identity.Bootstrap == nil { // a new tenant has no events yet
		s.Go(s.Events.CatchUp)
	}
	s.FollowUpOnRecovery()
	s.Go(s.follower.Run) // unlike the background loops, it also runs while the tenant is idle
	s.OnClose(s.background.close)
	s.joined.Store(true)
	if s.visited.Load() {
		s.startAPI()
	}
	return s.Follow(ctx)
}

// CaughtUp implements tenant.Member.
func (s *tenantMember) CaughtUp() <-chan struct{} { return s.caughtUp }

// Follow implements tenant.Member.
func (s *tenantMember) Follow(ctx context.Context) error {
	s.ApplyLimits()
	me, urls := s.Placement().View().Member(s.Identity.Member), s.ClientURLs()
	if me == nil || slices.Equal(me.ClientUrls, urls) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.Config.RequestTimeout())
	defer cancel()
	return s.Placement().Publish(ctx, me.Name, urls, me.Zone)
}

// Take implements tenant.Member.
func (s *tenantMember) Take(conn net.Conn, grpc bool) {
	s.visited.Store(true)
	if s.joined.Load() {
		s.startAPI()
	} else {
		s.API.StartWithoutQuorum()
	}
	s.API.Take(conn, grpc)
}

// Tick implements tenant.Member.
func (s *tenantMember) Tick() {
	if s.Placement().View().Departs(s.Identity.Member) {
		go s.stopAPI() // move clients to other tenant members while this one can still respond
	}
	s.background.update(s.Applied(), s.TenantTick(), s.TenantLoops)
}

// Groups implements tenant.Member.
func (s *tenantMember) Groups(ctx context.Context) []safety.Group { return s.Safety.Look(ctx).Groups }

// Placement implements tenant.Member.
func (s *tenantMember) Placement() *placement.Node { return s.Cluster.Placement }

// Votes implements tenant.Member.
func (s *tenantMember) Votes(replica uint64) bool {
	voters, _ := s.Cluster.Groups.KnownVoters(placement.Shard) // on error, the list is empty
	_, votes := voters[replica]
	return votes
}

// HandOver implements tenant.Member.
func (s *tenantMember) HandOver() { s.service.HandOver(func() {}) }

// Close implements tenant.Member.
func (s *tenantMember) Close() {
	s.stopAPI() // a removed tenant member skips HandOver and may still have clients
	s.Cluster.Close()
	s.Memory.Close()
}
