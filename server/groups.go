package server

import (
	"context"

	"github.com/kvd-io/kvd/multiraft"
)

// groups are the raft groups of one cluster among all of its host, by the ids that the cluster has
// for its shards. They implement manager.Raft.
type groups struct {
	host    *multiraft.Host
	cluster uint32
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

func (g groups) StartReplica(rc multiraft.ReplicaConfig, create func() multiraft.StateMachine) error {
	rc.Shard = g.id(rc.Shard)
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
	return g.host.Membership(ctx, g.id(shard))
}

func (g groups) AddReplica(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	return g.host.AddReplica(ctx, g.id(shard), replica, member, configChangeID)
}

func (g groups) AddNonVoting(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	return g.host.AddNonVoting(ctx, g.id(shard), replica, member, configChangeID)
}

func (g groups) RemoveReplica(ctx context.Context, shard, replica, configChangeID uint64) error {
	return g.host.RemoveReplica(ctx, g.id(shard), replica, configChangeID)
}

func (g groups) RequestSnapshot(ctx context.Context, shard uint64, override bool, overhead uint64) error {
	return g.host.RequestSnapshot(ctx, g.id(shard), override, overhead)
}

func (g groups) KnownVoters(shard uint64) (map[uint64]uint64, error) {
	return g.host.KnownVoters(g.id(shard))
}
