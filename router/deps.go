package router

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// Replica is the router's interface to a local replica.
type Replica interface {
	// Do submits a request to the replica, which must be the shard's owner (see shard.Replica). It
	// never blocks for long.
	Do(req *shard.Request)
	// Descriptor returns the shard's descriptor, which the caller must not modify.
	Descriptor() *kvdpb.Descriptor
	// Owner returns the shard's owner and its epoch, according to this replica's log. member is 0
	// if the shard has no owner.
	Owner() (member, epoch uint64)
	// Resolve waits until the shard's resolved revision is at least rev, and returns it. The
	// resolved revision is the revision up to which all writes to the shard are known to be
	// applied. Only the owner can serve this call.
	Resolve(ctx context.Context, rev int64) (shard.Resolved, error)
	// View waits until the replica has applied the given raft index, and opens a snapshot for
	// reading at rev (0 means the snapshot's own revision). It returns ErrStaleView if the
	// snapshot's descriptor generation differs from generation (0 matches any), or if history
	// needed for rev has been garbage-collected.
	View(ctx context.Context, generation, applied uint64, rev int64) (View, error)
	// Lease executes a client lease operation on the owner.
	Lease(ctx context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error)
	// History writes events from a standby's source cluster on the owner.
	History(context.Context, *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error)
	// Status returns the replica's status.
	Status() *kvdpb.ReplicaStatus
	// Brief returns the replica's status without its sizes and its number of keys.
	Brief() *kvdpb.ReplicaStatus
}

// View is an open snapshot of one replica.
type View interface {
	eval.Reader
	// Revision returns the highest applied revision in the snapshot.
	Revision() int64
	// CompactRevision returns the cluster's compaction revision as of the snapshot.
	CompactRevision() int64
	Applied() uint64
	Generation() uint64
	// StateHash returns the hash of span's state at rev; see package mvcc.
	StateHash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error)
	// Versions lists the versions of keys, and Children the children of a prefix; see
	// mvcc.Snapshot.
	Versions(ctx context.Context, span keyspace.Span, from, to int64, fn func(*mvcc.Version) error) error
	Children(ctx context.Context, q mvcc.ChildQuery) (children []mvcc.Child, end []byte, err error)
	Span() keyspace.Span
	Close()
}

// ErrStaleView means that a replica cannot serve this read in place of the owner right now. Another
// replica may be able to.
var ErrStaleView = errors.New("the replica is not up to date for this read")

// Replicas gives access to this member's replicas.
type Replicas interface {
	// Replica returns the running replica of a shard; ok is false if there is none.
	Replica(shard uint64) (r Replica, ok bool)
	// Split splits the shard that contains an encoded key, and returns when both halves are
	// serving. This member must own the shard.
	Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
	// CancelSplits cancels the splits of a shard that this member has started and that can still be
	// aborted. It returns their split keys.
	CancelSplits(shard uint64) (keys [][]byte)
	// CollectedRevision returns the revision up to which all local replicas have garbage-collected
	// compacted history, or math.MaxInt64 if there is no local replica.
	CollectedRevision() int64
}

// Placement is the router's interface to this member's placement node.
type Placement interface {
	// Current gets the current revision from the sequencer; see shard.Sequencer.
	Current(ctx context.Context) (ownership.Grant, error)
	// TryCurrent is like Current, but succeeds only if the revision is available without a network
	// request.
	TryCurrent() (ownership.Grant, bool)
	// Map returns this member's copy of the range map.
	Map() *clusterstate.Map
	// Compact raises the compaction revision and returns the cluster's current revision. It can
	// fail with rpctypes.ErrGRPCCompacted or rpctypes.ErrGRPCFutureRev.
	Compact(ctx context.Context, rev int64) (current int64, err error)
}

// Votes confirms requests on arrival, so that their owners need no quorum round (see package
// sequencer). An epoch of zero means that a request is not confirmed, as on any member but the
// sequencer's.
type Votes interface {
	// Vote returns this member's vote for a request that it is about to forward, or zero.
	Vote() (term uint64)
	// Voted confirms a forwarded request if its sender's vote completes a quorum.
	Voted(member, term uint64) (epoch uint64)
	// AwaitVotes and CollectVotes confirm a request with a round of votes. done must not block.
	AwaitVotes(ctx context.Context) (epoch uint64)
	CollectVotes(done func(epoch uint64))
}

// Mesh is the router's interface to the connections between members. *peer.Mesh implements it.
type Mesh interface {
	Send(to uint64, ch peer.Channel, frame []byte) error
	WaitConnected(ctx context.Context, to uint64, ch peer.Channel) error
	Conn(to uint64) (*grpc.ClientConn, error)
}

// Config configures a Router. All fields are required, unless their comment says otherwise.
type Config struct {
	// Member is this member's id.
	Member    uint64
	Replicas  Replicas
	Placement Placement
	Votes     Votes
	Mesh      Mesh
	// Sequencer assigns the revisions of cross-shard transactions, and SequencerMember returns the
	// member on which it runs, or 0.
	Sequencer       ownership.Sequencer
	SequencerMember func() uint64
	// Connected reports whether requests can be sent to a member, and starts a dial if not.
	Connected func(member uint64) bool
	// RequestConn returns the gRPC connection for small internal requests to a member.
	RequestConn func(member uint64) (grpc.ClientConnInterface, error)
	Logger      *zap.Logger
	// RequestTimeout limits every non-streaming request, regardless of its deadline.
	RequestTimeout time.Duration
	// Election is raft's election timeout. The router's internal timeouts are scaled by it. Zero
	// means the default.
	Election time.Duration
	// ResolveInterval is how often the router asks shard owners up to which revision the local
	// replicas are complete (their resolved revision), for serializable reads. The default is 1 s.
	// A negative value disables the refresh.
	ResolveInterval time.Duration
	// Level returns the cluster compatibility level.
	Level func() version.Level
	// AuthOff reports whether authentication is disabled, as far as this member knows. If it is
	// enabled, requests are forwarded with the auth version from their context.
	AuthOff func() bool
	// Bulk applies admission control to the requests that other members forward to this member, if
	// it is a tenant member. If Bulk is nil, all requests are admitted.
	Bulk memlimit.Admitter
	// Quarantined reports whether the local replica of a shard has diverged from the other
	// replicas, and so must not serve reads in place of the owner.
	Quarantined func(shard uint64) bool
	// Near returns the other members in this member's zone whose replicas of a shard may serve
	// reads in place of the owner.
	Near func(d *kvdpb.Descriptor) []uint64
	// Members returns the cluster's members.
	Members func() []*kvdpb.Member
	// Report requests sections of another member's report.
	Report func(ctx context.Context, member uint64, req *kvdpb.SectionsRequest) (*kvdpb.Sections, error)
	// NoCapacity returns the reason why this member lacks the capacity for another shard, or "" if
	// it has enough.
	NoCapacity func() string
	// CompactedBefore returns the compaction revision that was in effect before the compaction at
	// rev, or rev if that is unknown.
	CompactedBefore func(rev int64) int64
	// Oldest returns the oldest revision that replicas keep (the history floor), which may be below
	// the compaction revision.
	Oldest func() int64
	// Lost, if set, reports whether a retained revision is missing in the history of a standby.
	Lost func(revision int64) bool
	// Compacted returns the compaction revision that this member has applied. Forget makes the
	// replicas discard the history below a compacted revision.
	Compacted func() int64
	Forget    func(ctx context.Context, revision int64) error
	// Reclaim frees the disk space of the data that this member's replicas have deleted.
	Reclaim func(ctx context.Context) error
	// Standby reports whether the cluster is a standby, according to this member's applied state. A
	// standby serves reads at the revision up to which all its shards have replicated the source,
	// even if some shards are further ahead.
	Standby func() bool
	// OwnerLearned is called when another member has named a shard's owner, so that [Router.Owner]
	// may have changed. It must not block.
	OwnerLearned func(shard uint64)
	// Superseded is called when a member has announced that it owns a shard. The local replica must
	// then stop serving in any earlier epoch.
	Superseded func(*kvdpb.AnnouncedClaim)
	// SequencerClaimed is called when a member has announced that it is the sequencer in the given
	// epoch.
	SequencerClaimed func(member, epoch uint64)
}
