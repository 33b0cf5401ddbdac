package cluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer/peercall"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/version"
)

// openPlacement creates the placement node, attaches the cluster to its host and starts the local
// replica of the placement group.
func (c *Cluster) openPlacement() error {
	var detach func()
	c.OnClose(func() {
		if detach == nil {
			return
		}
		detach()
		// Wait longer for any replica that did not stop in time, because it would prevent this
		// process from opening the cluster again.
		if c.Restartable && !c.Host.ShuttingDown() {
			c.WithTimeout(lastStopTimeout, "stop the replicas", c.Groups.StopAll)
		}
	})
	replica, err := c.placementReplica()
	if err != nil {
		return err
	}
	dir := filepath.Join(c.Dir, joining.PlacementDir)
	corrupt := func(err error) error { return &CorruptStateError{dir, err} }
	c.OnClose(c.Host.OnCorruption(dir, func(_ string, err error) { c.Fail(corrupt(err)) }))
	store, err := c.Host.Engine.Open(dir)
	if errors.Is(err, mvcc.ErrCorrupt) {
		return corrupt(err)
	} else if err != nil {
		return err
	}
	c.OnClose(func() { _ = store.Close() }) // needed only if the replica never starts; otherwise the replica closes the store first
	replica.Contains = new(store.AppliedIndex())
	if err := c.openNode(store, replica.Replica); err != nil {
		return err
	}
	machine := containedMachine{c.Placement.Machine(), func(err error) { c.Fail(corrupt(err)) }}
	if c.Restartable {
		// Raft terminates the whole process if it cannot load the state. Check the state first, so
		// that corruption stops only this cluster.
		if _, err := clusterstate.LoadState(placement.NewStorage(store)); err != nil {
			return corrupt(err)
		}
	}
	if detach, err = c.Host.Attach(c.Groups.Cluster, c.resident()); err != nil {
		return err
	}
	c.OnClose(func() {
		c.WithTimeout(stopTimeout, "stop the placement replica", func(ctx context.Context) error {
			return c.Groups.StopReplica(ctx, placement.Shard, replica.Replica)
		})
	})
	err = c.Groups.StartReplica(replica, func() multiraft.StateMachine { return machine })
	if errors.Is(err, multiraft.ErrGap) {
		return corrupt(err)
	}
	return err
}

// openNode creates the placement node and the services that only need that node.
func (c *Cluster) openNode(store *mvcc.Store, replica uint64) (err error) {
	c.Calls = peercall.New(c.send)
	c.shareProtection()
	c.openEventLog()
	cfg := placement.Config{
		Member: c.Identity.Member, Replica: replica, Incarnation: c.Identity.Incarnation,
		Raft: c.Groups.Placement(), Election: c.Config.ElectionTimeout,
		Open: func() (clusterstate.Storage, error) { return placement.NewStorage(store), nil },
		Conn: func(to uint64) (grpc.ClientConnInterface, error) { return c.Calls.To(to), nil },
		Send: c.send, Alive: c.Alive, Accepts: c.hooks.acceptsSequencer, Removal: c.hooks.checkRemoval,
		RaiseTo: c.Config.RaiseTo, RecordLevel: c.LevelMark.Raise, RecordedLevel: c.LevelMark.Level,
		LastWrite: c.Host.Disks.LastWrite.Take(c.Groups.Cluster), Logger: c.Log.Named("placement"),
		Events: c.EventLog, Observer: c.recordChanges,
	}
	if c.Tenant == nil {
		cfg.RecordLateMembers = c.Host.Dir.RecordLateMembers
		cfg.Space = func(ctx context.Context) *replication.Space { return c.hooks.space(ctx) }
		cfg.CheckDisks = func(ctx context.Context, testWrite bool) map[uint64]bool { return c.hooks.disks(ctx, testWrite) }
		// A tenant needs no extra voters, because it replaces its members on hosts that stay down.
		cfg.Voters = func() (map[uint64]uint64, error) { return c.Groups.KnownVoters(placement.Shard) }
	} else {
		cfg.RecordLateMembers = func([]uint64) error { return nil }
		// A tenant removes its member on a host that has been down for long, but that host may
		// return.
		cfg.MayReturn = func(member uint64) bool {
			_, down := c.HostCluster.Absences()[clusterstate.TenantMemberOf(c.Tenant(), member).GetHost()]
			return down
		}
	}
	if c.Identity.Bootstrap != nil {
		cfg.Init = c.initialState()
	}
	if c.Placement, err = placement.NewNode(cfg); err != nil {
		return err
	}
	c.OnClose(c.Placement.Close)
	c.shareDiskStalls()
	c.Calls.RegisterService(&kvdpb.Placement_ServiceDesc, c.Placement.Service())
	c.OnClose(c.Calls.Close)
	c.connectEventLog()
	c.Membership = newMembership(c)
	authEnabled := func() bool { return c.Placement.Auth().Enabled() }
	joins := joining.NewService(c.Placement.MembershipService(), c.Config, authEnabled, c.Membership.AddMember, c.Log)
	kvdpb.RegisterMembershipServer(c.Mesh.Registrar(), joins)
	return nil
}

// initialState returns the first entry of the placement group's log.
func (c *Cluster) initialState() *kvdpb.PlacementInit {
	first := c.Identity.Bootstrap.Init
	if len(first.Members) == 1 && first.Level == 0 && !c.Identity.Restored && c.Tenant == nil {
		// There is no other build to agree with, so the shards need not wait for a rise.
		first = proto.CloneOf(first)
		first.Level = uint32(max(c.Config.RaiseTo, version.Oldest))
	}
	return replication.WithScalingDefault(first, version.Level(first.Level) >= version.Level8)
}

// placementReplica returns the Raft configuration with which the local replica of the placement
// group starts.
func (c *Cluster) placementReplica() (multiraft.ReplicaConfig, error) {
	rc, id := multiraft.ReplicaConfig{Shard: placement.Shard}, c.Identity
	if id.Replica != 0 {
		// The replica becomes a voter once it has caught up.
		rc.Replica, rc.Join, rc.NonVoting = id.Replica, true, true
		return rc, nil
	}
	if id.Bootstrap != nil {
		rc.Replica = id.InitialMember(id.Member).GetReplica()
		voters := id.Bootstrap.Voters()
		if _, votes := voters[rc.Replica]; votes {
			rc.Initial = voters
		} else {
			// This member is one of the cluster's initial members, but not one of the placement
			// group's initial voters. The voters add its replica to the group as soon as there is a
			// sequencer.
			rc.Join, rc.NonVoting = true, true
		}
		// Start the first election early where that is harmless: a single member has no peer to
		// wait for, and a new cluster has no leader that the election could disturb.
		rc.QuickFirstElection = len(id.Bootstrap.Members) == 1 || (id.Fresh && rc.Replica == 1)
		return rc, nil
	}
	// The flags no longer describe the cluster's initial members, so look up the replica ID in the
	// Raft log.
	for replica := uint64(1); replica <= groups.MaxPlacementReplica; replica++ {
		if c.Groups.HasReplica(placement.Shard, replica) {
			rc.Replica = replica
			return rc, nil
		}
	}
	return rc, fmt.Errorf("the data directory %q was initialized for a different cluster than the flags describe, "+
		"and never joined that cluster: use the --initial-cluster and --initial-cluster-token of its first start, "+
		"or another --data-dir",
		c.Config.DataDir)
}
