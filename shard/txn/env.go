package txn

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/keycache"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// ErrLatchLost is exported and documented by package shard.
var ErrLatchLost = errors.New("the transaction's latches are not held any more")

// Request is a step of a transaction. Its fields are those of shard.Request.
type Request struct {
	Ctx, Session context.Context
	Part         *kvdpb.PartRequest
	// Done is called once, with the result. It must not block.
	Done func(*kvdpb.PartReply, error)
}

// Env is what a [Table] needs from the shard's owner.
type Env struct {
	Tenure
	// Ctx is canceled when the epoch ends.
	Ctx         context.Context
	Epoch       uint64
	Horizon     *ownership.Horizon
	Pipeline    *pipeline.Pipeline
	Latches     *latch.Manager
	Heads       *keycache.Heads
	Attachments Attachments
	// RangeWrites counts the unfinished single-shard writes with key ranges, splits and freezes.
	RangeWrites *atomic.Int64
	// Applied is the replicated state. Only the apply goroutine may access it.
	Applied *shardstate.TxnTable
	// Forgotten belongs to the replica, and outlives the epoch.
	Forgotten *ForgottenCommits
	Resolver  Resolver

	// Go runs a task on a worker, and GoLookup on a worker that reads only single keys.
	Go, GoLookup func(func())
	// Goroutines tracks the goroutines that end with the epoch.
	Goroutines *sync.WaitGroup
	// PlanBulkDelete plans the deletion of a span, and returns its size. used is the total size of
	// the transaction's earlier bulk deletes.
	PlanBulkDelete func(ctx context.Context, sn *mvcc.Snapshot, span keyspace.Span, lease, used int64) (mvcc.Effect, int64, error)

	// Election is the Raft election timeout. LatchTimeout is [LatchTimeout], scaled to it.
	Election, LatchTimeout time.Duration
	Counters               Counters
	Log                    *zap.Logger
}

func (e *Env) scaled(d time.Duration) time.Duration { return timeutil.ScaleTimeout(d, e.Election) }

// Counters are the replica's statistics to which transactions contribute.
type Counters struct {
	Writes, CrossShard, WrittenBytes *atomic.Int64
	Expired, Recovered               *atomic.Uint64
}

// Tenure is one period of ownership.
type Tenure interface {
	pipeline.Tenure
	// Served returns the keys that the owner serves. Serveable fails unless they include spans.
	Served() keyspace.Span
	Serveable(spans []keyspace.Span) error
	// HasQuorum returns false if the shard is known to lack quorum.
	HasQuorum() bool
	// EnsureReadLease calls done once the read lease covers the stamp.
	EnsureReadLease(ctx context.Context, s ownership.Reading, done func(error))

	// View, Store and AppliedRevision return the replica's applied state.
	View() *shardstate.View
	Store() *mvcc.Store
	AppliedRevision() int64
	NewReader() Reader
	// ReadError converts a store error to a client error.
	ReadError(error) error
	// Ambiguous returns the error for a step whose outcome is unknown.
	Ambiguous(cause error) error

	// SampleWrite and NoteSlow record a write for the statistics on hot keys and slow writes.
	SampleWrite(keyspace.Span)
	NoteSlow(revision int64, began, queued, proposed, now time.Time)
}

// Reader reads the newest state of latched keys, including [Table.Unapplied].
type Reader interface {
	eval.Reader
	Close()
}

// Attachments tracks the client leases that the shard is registered with, and so may attach keys
// to. shard/lease_attach.go describes the protocol and these methods.
type Attachments interface {
	Ready(lease int64, span keyspace.Span, later func(error)) bool
	Ensure(leases []int64, spans []keyspace.Span, done func(refused bool, err error))
	Covers(lease int64, span keyspace.Span) bool
}

// Resolver reaches the other shards of a transaction; see shard.TxnResolver.
type Resolver interface {
	Inquire(context.Context, *kvdpb.TxnRecord) (*kvdpb.PartReply, error)
	Settle(context.Context, *kvdpb.TxnRecord) error
}
