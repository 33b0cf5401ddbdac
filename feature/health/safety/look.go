package safety

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

const (
	// catchUpTimeout is how long a replica may take to reach its owner's applied index.
	catchUpTimeout = time.Second
	// responseTimeout is how long a member may take to respond, in addition to catchUpTimeout.
	responseTimeout = 500 * time.Millisecond
	// barrierTimeout limits the wait for this member to catch up with the cluster state. Without a
	// quorum, that wait would never end.
	barrierTimeout = time.Second
	// syncTimeout replaces these two timeouts in a member's check of its own replicas, which takes
	// several round trips and has no result unless all of them succeed.
	syncTimeout = 4 * time.Second
)

// Placement provides this member's view of the cluster state. *placement.Node implements it.
type Placement interface {
	View() *clusterstate.View
	Barrier(ctx context.Context) error
	ObserveDisk(member uint64, blocked time.Duration)
}

// Replicas provides this member's replicas. *manager.Manager implements it.
type Replicas interface {
	Replica(shard uint64) (*shard.Replica, bool)
	// Corrupt reports whether the local replica of a shard is known to be corrupt.
	Corrupt(shard uint64) bool
}

// Tenants provides the state of the tenants that run on this cluster's members.
type Tenants interface {
	// Groups returns the raft groups of all tenants. It queries only the hosts in answering.
	Groups(ctx context.Context, answering Members) []Group
	// Lacks returns why this host's tenant members are not ready, or nil if they are.
	Lacks() error
}

// Config configures a Safety. All fields are required, but a tenant has no Tenants and no
// MissingTenants.
type Config struct {
	Tenants Tenants
	// TryRoutes sends requests that write nothing to the given shards, in the ways that clients'
	// requests take. It returns the routes that have not responded when ctx ends.
	TryRoutes func(ctx context.Context, shards []uint64) []*kvdpb.FailedRoute
	// TryDisk syncs a write that changes nothing. It blocks for as long as the disk hangs.
	TryDisk func()
	// Hung returns how long a write to this member's disk has been blocked, or 0 if the disk does
	// not hang. It must not block.
	Hung func() time.Duration
	// SlowSyncs reports whether this member's syncs take too long for it to win or to decide an
	// election. It must not block.
	SlowSyncs func() bool
	// MissingTenants returns an error while tenants wait for copies: for copies to this host if own
	// is set, and for copies to any host if anywhere is set. A local voter that receives a copy
	// always counts. It contacts no other member.
	MissingTenants func(own, anywhere bool) error
	// Receiving lists the shards of which this member is receiving a copy.
	Receiving func() []uint64
	// Paused reports whether a shard's local replica takes no writes because the disk is full.
	Paused func(shard uint64) bool
	// PeerPaused reports whether another member has paused its replicas. It must not block.
	PeerPaused func(member uint64) bool
	// Member is this member's id.
	Member    uint64
	Placement Placement
	Replicas  Replicas
	// Voters returns the placement group's known voters, as a map from replica ID to member ID.
	Voters func() (map[uint64]uint64, error)
	// Shards returns all shards, each with the status that its owner reports. It does not compute
	// shard sizes.
	Shards func(ctx context.Context) (infos []router.ShardInfo, version uint64, err error)
	// Alive reports whether a member is connected to this member.
	Alive func(member uint64) bool
	// Conn returns a connection to another member.
	Conn func(member uint64) (grpc.ClientConnInterface, error)
	// Leads reports whether this member is the sequencer.
	Leads func() bool
	// Fitness returns each member's report on the health of its disk and network links.
	Fitness func(ctx context.Context) map[uint64]*kvdpb.FitnessResponse
	// Election is Raft's election timeout, with which the protocol's timeouts are scaled. Zero
	// means the default.
	Election time.Duration
	Logger   *zap.Logger
}

// Safety determines which members are safe to stop or remove.
type Safety struct {
	kvdpb.UnimplementedSafetyServer
	cfg   Config
	ready readiness
	// disk shares one test write among concurrent requests, so that a hung disk blocks only one
	// goroutine.
	disk singleflight.Group
	// fragile is the number of groups that cannot tolerate another failure, as last counted.
	fragile atomic.Int64
}

// New returns a Safety. Call Register so that other members can query it.
func New(cfg Config) *Safety {
	s := &Safety{cfg: cfg}
	s.ready.why.Store(&errLooking)
	return s
}

// Register registers the gRPC service that other members query.
func (s *Safety) Register(r grpc.ServiceRegistrar) { kvdpb.RegisterSafetyServer(r, s) }

// Picture is a snapshot of the voters of all Raft groups, and of how up to date each voter is.
type Picture struct {
	View   *clusterstate.View
	Groups []Group
	// reports holds the reports of the members that responded. connected is the set of connected
	// members, including those that did not respond.
	reports   map[uint64]*memberReport
	connected Members
	fitness   map[uint64]*kvdpb.FitnessResponse
	// owners maps the shards whose routes the members have tried to their owners.
	owners map[uint64]uint64
}

// memberReport is a member's report on its replicas.
type memberReport struct {
	states    map[uint64]State
	ready     bool
	notInSync string
	// tried is set if the member has tried its routes, and failed lists those that did not respond.
	tried  bool
	failed []*kvdpb.FailedRoute
	// hung is how long the member's disk has been hanging, or 0.
	hung      time.Duration
	slowSyncs bool
}

// Depth selects the optional parts of a Picture.
type Depth struct {
	// Tenants includes the groups of the tenants, which wakes them.
	Tenants bool
	// Routes makes the members try their routes (see Picture.Faults), so that an idle sequencer
	// renews its lease. Disks makes them sync a test write.
	Routes, Disks bool
}

// Look queries all members and returns how up to date each voter of each Raft group is. It uses the
// newest cluster state.
func (s *Safety) Look(ctx context.Context) *Picture { return s.look(ctx, Depth{Tenants: true}) }

func (s *Safety) look(ctx context.Context, d Depth) *Picture {
	fresh, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(barrierTimeout, s.cfg.Election))
	defer cancel()
	// Without quorum the barrier fails, and the local state is the best available.
	_ = s.cfg.Placement.Barrier(fresh)
	// This fails if there is no range map yet, in which case there are no shards to report.
	infos, _, _ := s.cfg.Shards(ctx)
	return s.LookAt(ctx, infos, d)
}

// LookAt is like Look, but takes a list of shards that the caller has just fetched. It does not
// wait for the newest cluster state.
func (s *Safety) LookAt(ctx context.Context, infos []router.ShardInfo, d Depth) *Picture {
	v := s.cfg.Placement.View()
	p := &Picture{View: v, reports: map[uint64]*memberReport{}, connected: Members{}}
	for _, id := range v.Everybody() {
		p.connected[id] = id == s.cfg.Member || s.cfg.Alive(id)
	}
	requests := map[uint64]*kvdpb.ReachedRequest{}
	for _, id := range v.Everybody() {
		// Every member has a replica of the placement group.
		requests[id] = &kvdpb.ReachedRequest{Groups: []uint64{placement.Shard}, Indexes: []uint64{v.Index}, TryDisk: d.Disks}
	}
	if d.Routes {
		p.owners = s.sample(infos)
		for _, m := range v.Members {
			requests[m.Id].TryShards = slices.Sorted(maps.Keys(p.owners))
		}
	}
	for _, i := range infos {
		for _, r := range i.Descriptor.Replicas {
			if q := requests[r.Member]; q != nil {
				q.Groups, q.Indexes = append(q.Groups, i.Descriptor.Shard), append(q.Indexes, i.Status.GetAppliedIndex())
			}
		}
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	wg.Go(func() { p.fitness = s.cfg.Fitness(ctx) })
	for id, q := range requests {
		wg.Go(func() {
			a, err := s.query(ctx, id, q)
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				p.reports[id] = a
			}
		})
	}
	wg.Wait()
	if s.cfg.Tenants != nil { // nothing would renew the reports in a tenant
		for id, a := range p.reports {
			s.cfg.Placement.ObserveDisk(id, a.hung)
		}
	}
	p.Groups = append(p.Groups, s.placementGroup(p))
	for _, i := range infos {
		p.Groups = append(p.Groups, p.shard(i))
	}
	if s.cfg.Tenants != nil && d.Tenants {
		p.Groups = append(p.Groups, s.cfg.Tenants.Groups(ctx, p.working())...)
	}
	p.discountDisks()
	p.discountBrokenLinks()
	if d.Tenants {
		s.fragile.Store(int64(len(Fragile(p.Groups))))
	}
	return p
}

// Fragile returns the number of Raft groups that could not tolerate a failure at the last check. It
// returns 0 unless this member is the sequencer, so that one member reports each group.
func (s *Safety) Fragile() int {
	if !s.cfg.Leads() {
		return 0
	}
	return int(s.fragile.Load())
}

// working returns the members that have responded and whose disks do not hang.
func (p *Picture) working() Members {
	working := Members{}
	for id, a := range p.reports {
		if a.hung == 0 {
			working[id] = true
		}
	}
	return working
}

// state returns the state of a member's replica, or Absent if the member did not respond.
func (p *Picture) state(group, member uint64) State {
	a := p.reports[member]
	if a == nil {
		return Absent
	}
	return a.states[group]
}

// placementGroup returns the placement group with its voters. The result also includes the members
// that may become Raft voters at any moment: the cluster state has chosen them as voters, and they
// have caught up.
func (s *Safety) placementGroup(p *Picture) Group {
	g := Group{ID: placement.Shard}
	voters, err := s.cfg.Voters()
	if err != nil {
		s.cfg.Logger.Debug("who votes in the placement group is not known", zap.Error(err))
	}
	for _, member := range voters {
		g.Voters = append(g.Voters, Voter{Member: member, State: p.state(placement.Shard, member)})
	}
	for _, m := range p.View.Members {
		if !m.Votes || m.Name == "" {
			continue
		}
		g.Wanted++
		if len(voters) > 0 && g.voter(m.Id) == nil && p.state(placement.Shard, m.Id) == Current {
			g.Voters = append(g.Voters, Voter{Member: m.Id, State: Current, Moving: true})
		}
	}
	return g
}

func (p *Picture) shard(i router.ShardInfo) Group {
	d := i.Descriptor
	g := Group{ID: d.Shard, Wanted: p.View.WantedReplicas()}
	for _, r := range d.Replicas {
		v := Voter{Member: r.Member, State: p.state(d.Shard, r.Member), Moving: r.Joining || r.Leaving}
		if v.State == Current && !owned(i.Status) {
			v.State = Behind // without an owner, the group's commit index is unknown
		}
		switch {
		case r.Joining && v.State != Current:
			continue // a joining replica votes only after it has caught up
		case r.Learner, r.NonVoting && !r.Joining:
			continue
		case r.Rebuild, p.View.Corrupt(d.Shard, r.Member):
			v.State = Absent
		}
		g.Voters = append(g.Voters, v)
	}
	return g
}

// owned reports whether a status comes from a shard's owner, or from a replica that is becoming the
// owner.
func owned(s *kvdpb.ReplicaStatus) bool { return shard.Phase(s.GetPhase()).Owns() }

var errDown = errors.New("it is down")

// query queries whether a member's replicas have reached the given raft indexes.
func (s *Safety) query(ctx context.Context, member uint64, q *kvdpb.ReachedRequest) (*memberReport, error) {
	timeout := responseTimeout
	if q.CheckSync {
		timeout = syncTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(catchUpTimeout+timeout, s.cfg.Election))
	defer cancel()
	if member == s.cfg.Member {
		r, err := s.Reached(ctx, q)
		return reportOf(q, r), err
	}
	if !s.cfg.Alive(member) {
		return nil, errDown
	}
	conn, err := s.cfg.Conn(member)
	if err != nil {
		return nil, err
	}
	r, err := kvdpb.NewSafetyClient(conn).Reached(ctx, q)
	return reportOf(q, r), err
}

func reportOf(q *kvdpb.ReachedRequest, r *kvdpb.ReachedResponse) *memberReport {
	a := &memberReport{states: make(map[uint64]State, len(q.Groups)), ready: r.GetReady(), notInSync: r.GetNotInSync()}
	a.tried, a.failed, a.hung = r.GetTried(), r.GetFailedRoutes(), time.Duration(r.GetHungMillis())*time.Millisecond
	a.slowSyncs = r.GetSlowSyncs()
	for _, id := range q.Groups {
		a.states[id] = Current
	}
	for _, id := range r.GetBehind() {
		a.states[id] = Behind
	}
	for _, id := range r.GetUnsound() {
		a.states[id] = Absent
	}
	return a
}
