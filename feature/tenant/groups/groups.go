package groups

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// HostCluster is the cluster number of the host cluster, which lists the hosts and the tenants.
	HostCluster = 0
	// MaxPlacementReplica is the highest replica ID that a member tries when it searches its Raft
	// log for its replica of the placement group.
	MaxPlacementReplica = 1024
)

// Set is the Raft groups of one cluster. It implements manager.Raft.
type Set struct {
	Raft    *multiraft.Host
	Cluster uint32
	// Record returns the record of a tenant. It is nil for the host cluster, whose members are the
	// hosts.
	Record func() *kvdpb.Tenant
	// Unattended reports whether a tenant has no clients on this host.
	Unattended func() bool
	// Paused makes StartReplica only open the state machine. The replica then has the state of its
	// store, and takes no part in Raft.
	Paused bool
}

// ID returns the host-wide Raft group ID of a cluster's shard. The upper 32 bits are the cluster
// number. The lower 32 bits, which select the Raft worker, are the shard ID plus the cluster
// number. Without that addition, the placement groups of all tenants would run on the same worker.
func ID(cluster uint32, shard uint64) uint64 {
	return uint64(cluster)<<32 | uint64(cluster+uint32(shard))
}

// Split is the inverse of ID.
func Split(group uint64) (cluster uint32, shard uint64) {
	cluster = uint32(group >> 32)
	return cluster, uint64(uint32(group) - cluster)
}

// ID returns the group ID of a shard.
func (g Set) ID(shard uint64) uint64 { return ID(g.Cluster, shard) }

// HostOf returns the ID of the host that runs member. It fails for a new tenant member that the
// local copy of the tenant's record does not list yet.
func (g Set) HostOf(member uint64) (uint64, error) {
	if g.Record == nil {
		return member, nil
	}
	if tenantMember := clusterstate.TenantMemberOf(g.Record(), member); tenantMember != nil {
		return tenantMember.Host, nil
	}
	return 0, fmt.Errorf("the host of member %016x is not known here yet", member)
}

// members takes a map from replica ID to host ID. It replaces each host ID, in place, with the ID
// of this cluster's member on that host, or with 0 if no such member is known.
func (g Set) members(hosts map[uint64]uint64) map[uint64]uint64 {
	if g.Record != nil {
		for replica, host := range hosts {
			hosts[replica], _ = clusterstate.TenantMemberOn(g.Record(), host)
		}
	}
	return hosts
}

func (g Set) StartReplica(rc multiraft.ReplicaConfig, create func() multiraft.StateMachine) (err error) {
	if g.Paused {
		_, err := create().Open(nil)
		return err
	}
	members := rc.Initial
	rc.Unattended = g.Unattended
	rc.Shard, rc.Initial = g.ID(rc.Shard), make(map[uint64]uint64, len(members))
	for replica, member := range members {
		if rc.Initial[replica], err = g.HostOf(member); err != nil {
			return err
		}
	}
	return g.Raft.StartReplica(rc, create)
}

func (g Set) StopReplica(ctx context.Context, shard, replica uint64) error {
	return g.Raft.StopReplica(ctx, g.ID(shard), replica)
}

func (g Set) HasReplica(shard, replica uint64) bool {
	return g.Raft.HasReplica(g.ID(shard), replica)
}

func (g Set) RemoveReplicaData(ctx context.Context, shard, replica uint64) error {
	return g.Raft.RemoveReplicaData(ctx, g.ID(shard), replica)
}

func (g Set) Membership(ctx context.Context, shard uint64) (multiraft.Membership, error) {
	m, err := g.Raft.Membership(ctx, g.ID(shard))
	m.Voters, m.NonVoting = g.members(m.Voters), g.members(m.NonVoting)
	return m, err
}

func (g Set) AddReplica(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	host, err := g.HostOf(member)
	if err != nil {
		return err
	}
	return g.Raft.AddReplica(ctx, g.ID(shard), replica, host, configChangeID)
}

func (g Set) AddNonVoting(ctx context.Context, shard, replica, member, configChangeID uint64) error {
	host, err := g.HostOf(member)
	if err != nil {
		return err
	}
	return g.Raft.AddNonVoting(ctx, g.ID(shard), replica, host, configChangeID)
}

func (g Set) RemoveReplica(ctx context.Context, shard, replica, configChangeID uint64) error {
	return g.Raft.RemoveReplica(ctx, g.ID(shard), replica, configChangeID)
}

func (g Set) RequestSnapshot(ctx context.Context, shard uint64, override bool, overhead uint64) error {
	return g.Raft.RequestSnapshot(ctx, g.ID(shard), override, overhead)
}

func (g Set) KnownVoters(shard uint64) (map[uint64]uint64, error) {
	voters, err := g.Raft.KnownVoters(g.ID(shard))
	return g.members(voters), err
}

// StopAll stops all replicas of the cluster that have a log on this host.
func (g Set) StopAll(ctx context.Context) error { return g.stopAll(ctx, false) }

// RemoveAll is like StopAll, but also deletes the replicas' Raft logs.
func (g Set) RemoveAll(ctx context.Context) error { return g.stopAll(ctx, true) }

func (g Set) stopAll(ctx context.Context, remove bool) error {
	var errs []error
	listed := g.Raft.Stored(func(group, replica uint64) {
		if cluster, _ := Split(group); cluster != g.Cluster {
			return
		}
		err := g.Raft.StopReplica(ctx, group, replica)
		if err == nil && remove {
			err = g.Raft.RemoveReplicaData(ctx, group, replica)
		}
		errs = append(errs, err)
	})
	return errors.Join(append(errs, listed)...)
}

// placementGroup implements placement.Raft.
type placementGroup struct {
	placement.Raft
	all Set
}

// Placement returns the placement group of the cluster.
func (g Set) Placement() placement.Raft {
	return placementGroup{placement.Bind(g.Raft, g.ID(placement.Shard)), g}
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

func (p placementGroup) HeardFrom(member uint64) time.Time {
	host, err := p.all.HostOf(member)
	if err != nil {
		return time.Time{}
	}
	return p.Raft.HeardFrom(host)
}
