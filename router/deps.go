package router

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// Replica is what the router needs of a local replica.
type Replica interface {
	// Do hands a request to the owner; see shard.Replica. It never blocks for long.
	Do(req *shard.Request)
	// Descriptor is immutable.
	Descriptor() *kvdpb.Descriptor
	// Owner is the owner as this replica's log says; member 0 if there is none.
	Owner() (member, epoch uint64)
	// Resolve answers, at the owner, the resolved revision of the shard once it
	// is at least rev.
	Resolve(ctx context.Context, rev int64) (shard.Resolved, error)
	// View opens this replica's copy for reading at revision rev (0: at the
	// snapshot's own revision), once it has applied raft index applied. It fails
	// with ErrStaleView where, in the very snapshot that it opens, the generation
	// is not the given one (0: any) or history that rev needs has been collected.
	View(ctx context.Context, generation, applied uint64, rev int64) (View, error)
	// Lease carries out a step about a client lease at the owner.
	Lease(ctx context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error)
	// Status is what the replica reports of itself.
	Status() *kvdpb.ReplicaStatus
	// Brief is Status without sizes and the number of keys.
	Brief() *kvdpb.ReplicaStatus
}

// View is an open snapshot of one replica.
type View interface {
	eval.Reader
	// Revision is the largest revision that is applied in the snapshot.
	Revision() int64
	// CompactRevision is the cluster's compaction revision as the snapshot knows it.
	CompactRevision() int64
	Applied() uint64
	Generation() uint64
	// StateHash is that of the state of span at rev; see mvcc.
	StateHash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error)
	Span() keyspace.Span
	Close()
}

// ErrStaleView says that a replica cannot stand in for the owner now. Another
// replica may.
var ErrStaleView = errors.New("the replica is not up to date for this read")

// Replicas are the replicas on this member.
type Replicas interface {
	// Replica returns the running replica of a shard; ok is false if there is none.
	Replica(shard uint64) (r Replica, ok bool)
	// Split cuts the shard that holds an encoded key, which this member must own,
	// and returns when both halves serve.
	Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
	// CancelSplits ends the splits of a shard that this member has begun and that are
	// not past their point of no return, and returns their keys.
	CancelSplits(shard uint64) (keys [][]byte)
	// CollectedRevision is the smallest revision to which every local replica has
	// removed compacted history, or math.MaxInt64 if there is no local replica.
	CollectedRevision() int64
}

// Placement is what the router needs of this member's placement node.
type Placement interface {
	// Current is the sequencer's; see shard.Sequencer.
	Current(ctx context.Context) (ownership.Grant, error)
	// TryCurrent is Current where it needs no message.
	TryCurrent() (ownership.Grant, bool)
	// Map is the range map as this member follows it.
	Map() *clusterstate.Map
	// Compact raises the compaction revision and answers the current one. It fails
	// with rpctypes' ErrGRPCCompacted and ErrGRPCFutureRev.
	Compact(ctx context.Context, rev int64) (current int64, err error)
}

// Mesh is what the router needs of the member's connections. *peer.Mesh is one.
type Mesh interface {
	Send(to uint64, ch peer.Channel, frame []byte) error
	WaitConnected(ctx context.Context, to uint64, ch peer.Channel) error
	Conn(to uint64) (*grpc.ClientConn, error)
}

// Config is what a Router is made of.
type Config struct {
	// Member is this member's id.
	Member    uint64
	Replicas  Replicas
	Placement Placement
	Mesh      Mesh
	// Connected tells whether requests can be sent to a member, and has it dialled if not; nil is
	// always.
	Connected func(member uint64) bool
	// Ask, if it is there, is for the small questions that members ask each other by themselves.
	Ask    func(member uint64) (grpc.ClientConnInterface, error)
	Logger *zap.Logger
	// RequestTimeout bounds every request but streams, whatever its deadline. etcd:
	// 5 s and twice the election timeout, which is the default with 1 s.
	RequestTimeout time.Duration
	// Election is raft's election timeout, which protocol timeouts grow with. Zero means the
	// default.
	Election time.Duration
	// ResolveInterval is how often the resolved revisions of local replicas are
	// refreshed for serializable reads: 1 s by default, negative is never.
	ResolveInterval time.Duration
	// AuthOff tells whether auth is off, as far as this member knows; nil is
	// always. Otherwise requests go on with the auth version of their contexts.
	AuthOff func() bool
	// Bulk paces the scans that other members forward to a tenant's member; nil is never.
	Bulk *bulk.Bucket
	// Fenced tells whether this member's replica of a shard must not be read in place of
	// the owner's, because it was found to differ from the others; nil is never.
	Fenced func(shard uint64) bool
	// Near lists the other members of this member's zone whose replicas of a shard may be read in
	// place of the owner's; nil is none.
	Near func(d *kvdpb.Descriptor) []uint64
	// NoRoom says why this member cannot take another shard; empty if it can, and nil if it always
	// can.
	NoRoom func() string
	// CompactedBefore returns the compaction revision that stood before rev did, or rev if that is
	// not known. nil is never.
	CompactedBefore func(rev int64) int64
	// Oldest returns the revision that history reaches back to, below the compaction revision; nil
	// where it ends there.
	Oldest func() int64
	// Compacted is the compaction revision as this member has applied it, and Forget has the
	// replicas throw away what lies below a revision that was compacted. Both are nil where the
	// replicas go by the compaction revision themselves.
	Compacted func() int64
	Forget    func(ctx context.Context, revision int64) error
	// Reclaim, which may be nil, frees the disk space of what this member's replicas have removed.
	Reclaim func(ctx context.Context) error
	// Standby tells whether the cluster is a standby, as this member has applied it; nil for never.
	// Ranges then show the revision that it has reached, though shards may be ahead.
	Standby func() bool
	// Level is the cluster's level as this member has applied it; nil for the newest that this
	// build knows.
	Level func() version.Level
}

func (c *Config) fill() error {
	if c.Ask == nil {
		c.Ask = func(member uint64) (grpc.ClientConnInterface, error) { return c.Mesh.Conn(member) }
	}
	var errs []error
	if c.Member == 0 {
		errs = append(errs, errors.New("router: member id is zero"))
	}
	if c.Replicas == nil || c.Placement == nil || c.Mesh == nil {
		errs = append(errs, errors.New("router: Replicas, Placement and Mesh are needed"))
	}
	if c.RequestTimeout == 0 {
		c.RequestTimeout = 7 * time.Second
	}
	if c.RequestTimeout < 0 {
		errs = append(errs, errors.New("router: negative request timeout"))
	}
	if c.ResolveInterval == 0 {
		c.ResolveInterval = time.Second
	}
	if c.NoRoom == nil {
		c.NoRoom = func() string { return "" }
	}
	if c.Standby == nil {
		c.Standby = func() bool { return false }
	}
	if c.Connected == nil {
		c.Connected = func(uint64) bool { return true }
	}
	if c.Fenced == nil {
		c.Fenced = func(uint64) bool { return false }
	}
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	return errors.Join(errs...)
}
