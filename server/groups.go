package server

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// groups are the raft groups of one cluster among all of its host, by the ids that the cluster has
// for its shards and members: raft knows hosts only. They implement manager.Raft.
type groups struct {
	host    *multiraft.Host
	cluster uint32
	// record is that of a tenant; nil for the first cluster, whose members are the hosts.
	record func() *kvdpb.Tenant
	// unattended tells whether a tenant has no clients at this host.
	unattended func() bool
}

// id is the host's for a shard. The first cluster's shards keep theirs. The number is in the lower
// half too, since that chooses raft's worker: the placement groups of all clusters would share one.
func (g groups) id(shard uint64) uint64 {
	return uint64(g.cluster)<<32 | uint64(g.cluster+uint32(shard))
}

// shardOf is the reverse of id.
func shardOf(group uint64) (cluster uint32, shard uint64) {
	cluster = uint32(group >> 32)
	return cluster, uint64(uint32(group) - cluster)
}

// hostOf is where a member is. The record of a new seat may not have come here yet.
func (g groups) hostOf(member uint64) (uint64, error) {
	if g.record == nil {
		return member, nil
	}
	if seat := clusterstate.SeatOf(g.record(), member); seat != nil {
		return seat.Host, nil
	}
	return 0, fmt.Errorf("the host of member %016x is not known here yet", member)
}

// members turns hosts into the members that are on them, in place; 0 is one that is not known yet.
func (g groups) members(hosts map[uint64]uint64) map[uint64]uint64 {
	if g.record != nil {
		for replica, host := range hosts {
			hosts[replica], _ = clusterstate.SeatOn(g.record(), host)
		}
	}
	return hosts
}

func (g groups) StartReplica(rc multiraft.ReplicaConfig, create func() multiraft.StateMachine) (err error) {
	members := rc.Initial
	rc.Unattended = g.unattended
	rc.Shard, rc.Initial = g.id(rc.Shard), make(map[uint64]uint64, len(members))
	for replica, member := range members {
		if rc.Initial[replica], err = g.hostOf(member); err != nil {
			return err
		}
	}
	return g.host.StartReplica(rc, create)
}

func (g groups) StopReplica(ctx context.Context, shard, replica uint64) error {
	return g.host.StopReplica(ctx, g.id(shard), replica)
}

func (g groups) HasReplica(shard, replica uint64) bool {
	return g.host.HasReplica(g.id(shard), replica)
}

func (g groups) RemoveReplicaData(ctx context.Context, shard, replica uint64) error {
	return g.host.RemoveReplicaData(ctx, g.id(shard), replica)
}

func (g groups) Membership(ctx context.Context, shard uint64) (multiraft.Membership, error) {
	m, err := g.host.Membership(ctx, g.id(shard))
	m.Voters, m.NonVoting = g.members(m.Voters), g.members(m.NonVoting)
	return m, err
}

func (g groups) AddReplica(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	host, err := g.hostOf(member)
	if err != nil {
		return err
	}
	return g.host.AddReplica(ctx, g.id(shard), replica, host, configChangeID)
}

func (g groups) AddNonVoting(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	host, err := g.hostOf(member)
	if err != nil {
		return err
	}
	return g.host.AddNonVoting(ctx, g.id(shard), replica, host, configChangeID)
}

func (g groups) RemoveReplica(ctx context.Context, shard, replica, configChangeID uint64) error {
	return g.host.RemoveReplica(ctx, g.id(shard), replica, configChangeID)
}

func (g groups) RequestSnapshot(ctx context.Context, shard uint64, override bool, overhead uint64) error {
	return g.host.RequestSnapshot(ctx, g.id(shard), override, overhead)
}

func (g groups) KnownVoters(shard uint64) (map[uint64]uint64, error) {
	voters, err := g.host.KnownVoters(g.id(shard))
	return g.members(voters), err
}

// stopAll stops the replicas that have a log here, and throws that away if they go for good.
func (g groups) stopAll(ctx context.Context, forGood bool) error {
	var errs []error
	listed := g.host.Stored(func(group, replica uint64) {
		if cluster, _ := shardOf(group); cluster != g.cluster {
			return
		}
		err := g.host.StopReplica(ctx, group, replica)
		if err == nil && forGood {
			err = g.host.RemoveReplicaData(ctx, group, replica)
		}
		errs = append(errs, err)
	})
	return errors.Join(append(errs, listed)...)
}

// placementGroup is one of them, for package placement.
type placementGroup struct {
	placement.Raft
	all groups
}

func (g groups) placement() placement.Raft {
	return placementGroup{placement.Bind(g.host, g.id(placement.Shard)), g}
}

func (p placementGroup) Group(ctx context.Context) (multiraft.Membership, error) {
	return p.all.Membership(ctx, placement.Shard)
}

func (p placementGroup) AddNonVoting(ctx context.Context, replica, member, configChangeID uint64) error {
	return p.all.AddNonVoting(ctx, placement.Shard, replica, member, configChangeID)
}

func (p placementGroup) AddVoter(ctx context.Context, replica, member, configChangeID uint64) error {
	return p.all.AddReplica(ctx, placement.Shard, replica, member, configChangeID)
}
