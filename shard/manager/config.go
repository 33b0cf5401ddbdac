package manager

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// Raft is the manager's interface to the Raft host. *multiraft.Host implements it.
type Raft interface {
	StartReplica(rc multiraft.ReplicaConfig, create func() multiraft.StateMachine) error
	StopReplica(ctx context.Context, shard, replica uint64) error
	HasReplica(shard, replica uint64) bool
	RemoveReplicaData(ctx context.Context, shard, replica uint64) error
	Membership(ctx context.Context, shard uint64) (multiraft.Membership, error)
	AddReplica(ctx context.Context, shard, replica, member, configChangeID uint64) error
	AddNonVoting(ctx context.Context, shard, replica, member, configChangeID uint64) error
	RemoveReplica(ctx context.Context, shard, replica, configChangeID uint64) error
	RequestSnapshot(ctx context.Context, shard uint64, override bool, overhead uint64) error
}

// Placement is the manager's interface to this member's placement node.
type Placement interface {
	// Shards returns all descriptors, including those of new shards from a split whose initial
	// stores are still being created.
	Shards() []*kvdpb.Descriptor
	// Sequencer returns the ID of the sequencer's member, or zero if it is unknown.
	Sequencer() uint64
	// OwnersFollow reports whether the ownership of shards should move to the member that runs the
	// sequencer.
	OwnersFollow() bool
	// Corrupt reports whether a member's replica of a shard is known to have diverged from the
	// other replicas. The call is cheap if no replica has diverged.
	Corrupt(shard, member uint64) bool
	// Compacted is the cluster's compaction revision.
	Compacted() int64
	// Update proposes a command and waits until it is applied. A rejection is returned as an error.
	Update(ctx context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error)
	// Barrier waits until this member has applied every change of the placement state that was
	// complete before the call.
	Barrier(ctx context.Context) error
}

// Config configures a Manager. All dependencies are required, unless their comment says otherwise.
type Config struct {
	Member, Incarnation uint64
	// Dir holds the replicas' stores.
	Dir       string
	Engine    *mvcc.Engine
	Raft      Raft
	Bind      func(shard uint64) shard.Raft
	Placement Placement
	Sequencer ownership.Sequencer
	Sink      shard.Sink
	// Txns finishes cross-shard transactions whose coordinator has failed.
	Txns   shard.TxnResolver
	Leases shard.Leases
	// Heads is the key metadata cache, which the managers of a host share.
	Heads *shard.Heads
	// Standby reports whether lease expiry is suspended (see shard.Config).
	Standby func() bool
	// Level returns the cluster compatibility level.
	Level func() version.Level
	// Alive reports whether another member is connected.
	Alive func(member uint64) bool
	// Leaves reports whether another member has announced that it is stopping, so that no shard is
	// handed to it.
	Leaves func(member uint64) bool
	// Overloaded reports whether raft is so overloaded that an ownership transfer would fail and
	// leave the shard without an owner. While it is, transfers that are not urgent are postponed.
	Overloaded func() bool
	// Fitness reports which members are able to own shards.
	Fitness Fitness
	// QueryReplica requests the status of a member's replica of a shard.
	QueryReplica func(ctx context.Context, member, shard uint64) (*kvdpb.ReplicaStatus, error)
	// QuarantineChanged is called when a local replica is found to be corrupt, and again when that
	// replica has been replaced or removed. The result of [Manager.Quarantined] may then have
	// changed. QuarantineChanged must not block.
	QuarantineChanged func(shard uint64)
	// CheckCapacity returns an error if one of the members lacks the capacity for another shard.
	CheckCapacity func(ctx context.Context, members []uint64) error
	// Seeds limits how many initial stores for the child shards of splits are created concurrently.
	Seeds int
	// Changed is called when a shard with a local replica changes or loses its owner. It must not
	// block.
	Changed func(shard uint64)
	// Claimed is shard.Config.OnClaim.
	Claimed func(*kvdpb.AnnouncedClaim)
	// Election is raft's election timeout, which protocol timeouts grow with. Zero means the
	// default.
	Election time.Duration
	Logger   *zap.Logger
	// Events, which may be nil, receives ownership transfers and repairs.
	Events *eventlog.Log
	// Impairment returns why this member is impaired, such as "has a slow disk", or "" if the cause
	// is unknown. It must not block.
	Impairment func() string
}

// scaled adapts a timeout to the election timeout.
func (cfg *Config) scaled(d time.Duration) time.Duration {
	return timeutil.ScaleTimeout(d, cfg.Election)
}
