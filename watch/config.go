package watch

import (
	"context"
	"errors"
	"runtime"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Stores opens snapshots of the local replicas' stores.
type Stores interface {
	// Snapshot returns a view of a local replica's store that includes everything passed to the hub
	// before the call. It fails, usually with ErrNoReplica, if there is no local replica.
	Snapshot(shard uint64) (Snapshot, error)
}

// Snapshot is the hub's read interface to a store. *mvcc.Snapshot implements it.
type Snapshot interface {
	Events(ctx context.Context, span keyspace.Span, from, to int64, maxBytes int, fn mvcc.VisitEvent) (next int64, err error)
	GetAt(key []byte, rev int64) (*mvccpb.KeyValue, error)
	LastRevision() int64
	CompactRevision() int64
	Close()
}

// ErrNoReplica means that this member holds no replica of a shard.
var ErrNoReplica = errors.New("watch: no replica of the shard here")

// Resolver asks shard owners for their resolved revision: the revision up to which no further write
// can appear in the shard.
type Resolver interface {
	// Resolve asks the owners of the shards to advance their resolved revision to at least
	// revision, which the sequencer must already have assigned. It sends one message per member,
	// calls answer from any goroutine, and returns when all responses are in or ctx ends. A
	// response with revision 0 means that the owner is unreachable or not ready, and the hub
	// retries.
	Resolve(ctx context.Context, revision int64, shards []uint64, answer func(shard.Resolved))
}

// Revisions provides the current revision. Every ownership.Sequencer implements it.
type Revisions interface {
	Current(ctx context.Context) (ownership.Grant, error)
	TryCurrent() (ownership.Grant, bool)
}

// RangeMap maps keys to shards. *clusterstate.Map implements it.
type RangeMap interface {
	// Overlapping returns the descriptors of the shards that hold a part of the
	// span, in key order.
	Overlapping(span keyspace.Span) []*kvdpb.Descriptor
}

// Peers reaches the other members' peer ports.
type Peers interface {
	Conn(member uint64) (*grpc.ClientConn, error)
}

// Config configures a Hub. The fields from Stores through AwaitTurn are required.
type Config struct {
	// MemberID is this member's ID. The hub never requests a stream of events (feed) from its own
	// member.
	MemberID  uint64
	Stores    Stores
	Resolver  Resolver
	Revisions Revisions
	// Map returns this member's current range map.
	Map func() RangeMap
	// Owner returns the member that owns a shard, or 0 if that is unknown, unreachable or this
	// member. Events of shards without a local replica come from that member. A call of Resolver
	// must bring the result up to date. Call OwnerChanged when the result changes.
	Owner func(shard uint64) (member uint64)
	// Leaves reports whether another member has announced that it is stopping.
	Leaves func(member uint64) bool
	// Quarantined reports whether the local replica of a shard has diverged from the other
	// replicas, so that the events of its keys must come from another member. Call MapChanged when
	// the result changes.
	Quarantined func(shard uint64) bool
	// AwaitTurn implements fair queuing of CPU time among the tenants of a host. A watch that
	// catches up on a long history calls it before each read after the first, and calls release
	// after the read.
	AwaitTurn func(context.Context) (release func(), err error)

	// Compacted returns the compaction revision that this member has applied. New watches are
	// checked against it while the sequencer is unreachable. The replicas cannot do that, because
	// they retain compacted history. If nil, nothing counts as compacted in that time.
	Compacted func() int64
	// Peers connects to other members, which stream the events of shards that have no replica on
	// this member. If nil, only keys with a local replica are served.
	Peers Peers
	// Election is Raft's election timeout. The hub scales its own timeouts with it. Zero means the
	// default.
	Election time.Duration
	Logger   *zap.Logger

	// RingBytes limits the memory of all ring buffers together, counting keys, values, previous
	// values and a fixed overhead per event. Default 64 MiB. Watches that catch up on several
	// shards may use half as much again to read ahead.
	RingBytes int
	// StreamBytes limits the send queue of one stream. Beyond it, the stream's watches stall and
	// later catch up from disk. Default 4 MiB.
	StreamBytes int
	// WindowBytes limits the keys and values of one catch-up step. A revision is never split, so
	// one transaction may exceed it. Default 512 KiB.
	WindowBytes int
	// Workers limits the goroutines for live delivery, by default to GOMAXPROCS. CatchUpWorkers
	// limits those that read history, by default to between 2 and 4. Both start on demand.
	Workers, CatchUpWorkers int
	// ProgressInterval is etcd's --watch-progress-notify-interval: how long a watch with
	// progress_notify is idle before it gets a notification. Default 10 minutes, at least 100 ms.
	ProgressInterval time.Duration
	// MaxResponseBytes is the size above which a response is split into fragments, if the client
	// has enabled them. The default is etcd's 1.5 MiB + 512 KiB.
	MaxResponseBytes int

	// Memory is the tenant's memory budget, to which watches and queued events are charged. It may
	// be nil.
	Memory *memlimit.Budget

	// manual lets tests control all scheduling. The hub then sets no timers, runs tasks only in
	// scheduler.drain, and passes background work to the spawn field instead of starting
	// goroutines.
	manual bool
	spawn  func(f func())
}

const (
	defaultRingBytes   = 64 << 20
	defaultStreamBytes = 4 << 20
	defaultWindowBytes = 512 << 10

	minProgressInterval = 100 * time.Millisecond
	// currentTimeout is how long a new watch waits for the sequencer before it falls back to the
	// largest revision known locally.
	currentTimeout = time.Second
)

func (c *Config) setDefaults() {
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	if c.Compacted == nil {
		c.Compacted = func() int64 { return 0 }
	}
	if c.RingBytes <= 0 {
		c.RingBytes = defaultRingBytes
	}
	if c.StreamBytes <= 0 {
		c.StreamBytes = defaultStreamBytes
	}
	if c.WindowBytes <= 0 {
		c.WindowBytes = defaultWindowBytes
	}
	if c.Workers <= 0 {
		c.Workers = runtime.GOMAXPROCS(0)
	}
	if c.CatchUpWorkers <= 0 {
		c.CatchUpWorkers = min(max(runtime.GOMAXPROCS(0), 2), 4)
	}
	if c.ProgressInterval <= 0 {
		c.ProgressInterval = 10 * time.Minute
	}
	c.ProgressInterval = max(c.ProgressInterval, minProgressInterval)
	if c.MaxResponseBytes <= 0 {
		c.MaxResponseBytes = 1572864 + 512<<10
	}
}
