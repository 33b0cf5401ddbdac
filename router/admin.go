package router

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
)

// ShardInfo combines a shard's descriptor with the status that its owner reports.
type ShardInfo struct {
	Descriptor *kvdpb.Descriptor
	// Status is nil if no replica could be reached.
	Status *kvdpb.ReplicaStatus
	// Operation is the operation in progress on the shard, or empty.
	Operation clusterstate.Operation
	// Child is the new shard that is being split off this shard, or nil.
	Child *kvdpb.Descriptor
	// Joining is the status of a new replica that is catching up. It is nil if there is no such
	// replica or if it could not be reached.
	Joining *kvdpb.ReplicaStatus
}

// Shards lists all shards in key order, and returns the version of the range map. It queries each
// shard's owner and falls back to the other replicas. ctx bounds the wait.
func (r *Router) Shards(ctx context.Context) (infos []ShardInfo, version uint64, err error) {
	return r.ShardsAmong(ctx, nil)
}

// ShardsAmong is like Shards, but queries only the live shards that choose returns. A nil choose
// selects all shards.
func (r *Router) ShardsAmong(ctx context.Context, choose func(live []*kvdpb.Descriptor) []*kvdpb.Descriptor) (infos []ShardInfo, version uint64, err error) {
	return survey{shardClient: r.shardClient}.among(ctx, choose)
}

// ShardsBriefly is like Shards, but omits sizes and key counts, which dominate the cost in a
// cluster with many shards.
func (r *Router) ShardsBriefly(ctx context.Context) ([]ShardInfo, uint64, error) {
	return survey{shardClient: r.shardClient, brief: true}.among(ctx, nil)
}

// survey queries the replicas of a set of shards for their status. If brief is set, the replicas
// omit sizes and key counts.
type survey struct {
	shardClient *shardClient
	brief       bool
}

func (v survey) among(ctx context.Context, choose func(live []*kvdpb.Descriptor) []*kvdpb.Descriptor) ([]ShardInfo, uint64, error) {
	m := v.shardClient.cfg.Placement.Map()
	live := m.Live()
	if len(live) == 0 {
		return nil, 0, clientError(errNoRoute)
	}
	if choose != nil {
		live = choose(live)
	}
	return v.describe(ctx, live), m.Version(), nil
}

// report returns the full or brief status of a replica.
func report(rep Replica, brief bool) *kvdpb.ReplicaStatus {
	if brief {
		return rep.Brief()
	}
	return rep.Status()
}

// Shard describes one shard. It returns a NotFound error if the shard is not in the range map.
func (r *Router) Shard(ctx context.Context, id uint64) (ShardInfo, error) {
	d := r.cfg.Placement.Map().ByID(id)
	if d == nil || d.Phase != kvdpb.Descriptor_LIVE {
		return ShardInfo{}, status.Errorf(codes.NotFound, "kvd: no shard %d", id)
	}
	return survey{shardClient: r.shardClient}.describe(ctx, []*kvdpb.Descriptor{d})[0], nil
}

// statusTimeout limits the status query to one member, so that an unresponsive member does not hide
// the results of the others.
const statusTimeout = 1500 * time.Millisecond

// question lists the shards whose status is requested from one member.
type question struct {
	shards []uint64
	// answers maps each shard ID to the variable in which the status from the member is stored.
	answers map[uint64]**kvdpb.ReplicaStatus
}

// questions maps each member ID to the shard status query for that member.
type questions map[uint64]*question

func (qs questions) query(member, shard uint64, answer **kvdpb.ReplicaStatus) {
	q := qs[member]
	if q == nil {
		q = &question{answers: map[uint64]**kvdpb.ReplicaStatus{}}
		qs[member] = q
	}
	q.shards = append(q.shards, shard)
	q.answers[shard] = answer
}

// describe returns the status of the given shards. It queries the last known owner of each shard.
// If that member does not respond as the owner, describe queries the other replicas: one of them
// may be the new owner, and a follower's status is better than none.
func (v survey) describe(ctx context.Context, ds []*kvdpb.Descriptor) []ShardInfo {
	infos, asked := make([]ShardInfo, len(ds)), make([]uint64, len(ds))
	first := questions{}
	placed := v.shardClient.cfg.Placement.Map()
	for i, d := range ds {
		infos[i].Descriptor, infos[i].Operation, infos[i].Child = d, clusterstate.Doing(placed, d), placed.SplitChild(d.Shard)
		rep, here := v.shardClient.cfg.Replicas.Replica(d.Shard)
		if here {
			infos[i].Status = report(rep, v.brief)
		}
		asked[i] = v.shardClient.cfg.Member
		if local, member, err := v.shardClient.target(d, 0); err == nil && local == nil {
			asked[i] = member
			first.query(member, d.Shard, &infos[i].Status)
		}
		for _, replica := range d.Replicas {
			switch {
			case !replica.Joining || replica.Member == asked[i]:
			case replica.Member == v.shardClient.cfg.Member && here:
				infos[i].Joining = report(rep, v.brief)
			default:
				first.query(replica.Member, d.Shard, &infos[i].Joining)
			}
		}
	}
	silent := v.put(ctx, first)
	second, others := questions{}, make([][]*kvdpb.ReplicaStatus, len(ds))
	for i, d := range ds {
		if fromOwner(infos[i].Status) {
			continue
		}
		others[i] = make([]*kvdpb.ReplicaStatus, len(d.Replicas))
		for j, replica := range d.Replicas {
			if m := replica.Member; m != v.shardClient.cfg.Member && m != asked[i] && !replica.Joining && !silent[m] {
				second.query(m, d.Shard, &others[i][j])
			}
		}
	}
	v.put(ctx, second)
	for i := range infos {
		for _, s := range others[i] {
			if moreAuthoritative(s, infos[i].Status) {
				infos[i].Status = s
			}
		}
	}
	return infos
}

// fromOwner reports whether a status comes from a replica that owns its shard or is about to.
func fromOwner(s *kvdpb.ReplicaStatus) bool { return shard.Phase(s.GetPhase()).Owns() }

// moreAuthoritative reports whether status a is more authoritative than b. It compares epochs, then
// ownership, then applied indexes.
func moreAuthoritative(a, b *kvdpb.ReplicaStatus) bool {
	switch {
	case a == nil || b == nil:
		return a != nil
	case a.Epoch != b.Epoch:
		return a.Epoch > b.Epoch
	case fromOwner(a) != fromOwner(b):
		return fromOwner(a)
	}
	return a.AppliedIndex > b.AppliedIndex
}

// put sends the status queries to their members in parallel, and returns the members that did not
// respond. Each status is stored in its own variable, so the results need no lock.
func (v survey) put(ctx context.Context, all questions) (silent map[uint64]bool) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	silent = map[uint64]bool{}
	for member, q := range all {
		wg.Go(func() {
			if err := v.queryMember(ctx, member, q); err != nil {
				mu.Lock()
				defer mu.Unlock()
				silent[member] = true
			}
		})
	}
	wg.Wait()
	return silent
}

func (v survey) queryMember(ctx context.Context, member uint64, q *question) error {
	conn, err := v.shardClient.cfg.RequestConn(member)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(statusTimeout, v.shardClient.cfg.Election))
	defer cancel()
	for part := range slices.Chunk(q.shards, link.MaxResolve) {
		resp, err := kvdpb.NewShardsClient(conn).Describe(ctx, &kvdpb.DescribeRequest{Shards: part, Brief: v.brief})
		if err != nil {
			return err
		}
		for _, s := range resp.Replicas {
			if to := q.answers[s.Shard]; to != nil {
				*to = s
			}
		}
	}
	return nil
}
