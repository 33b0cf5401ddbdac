package lessor

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// Env holds a lessor's dependencies.
type Env struct {
	Tenure
	// Ctx is canceled when this replica stops owning the shard.
	Ctx     context.Context
	Records Records
	Endings Endings
	// Memory is the tenant's budget, to which the leases are charged. It is nil in the host
	// cluster.
	Memory *room.Budget
	// Standby reports whether lease expiry is suspended.
	Standby func() bool
	Now     func() time.Time
	Log     *zap.Logger
}

// Tenure is one period in which the local replica owns the shard.
type Tenure interface {
	// Served returns the span that the tenure serves. Serveable returns an error unless it serves
	// all of the spans.
	Served() keyspace.Span
	Serveable([]keyspace.Span) error
	// Confirm requests a new sequencer reading, which proves that no other replica owned the shard
	// at that time. Confirmed does the same synchronously.
	Confirm(ctx context.Context, done func(ownership.Grant, error))
	Confirmed(ctx context.Context) (ownership.Grant, error)
	// Exclude latches a span exclusively until release is called.
	Exclude(ctx context.Context, span keyspace.Span) (release func(), err error)
	// Level returns the compatibility level of the shard's log.
	Level() version.Level
	// NotOwner returns the error for an operation that had no effect, Ambiguous for one that may
	// have had one, and ReadError for a failed read.
	NotOwner() error
	Ambiguous(cause error) error
	ReadError(cause error) error
}

// Records stores the leases in the shard's log. Only the lessor's goroutine calls it.
type Records interface {
	Scan(each func(record []byte) error) error
	// Change returns once the records are applied. A nil record deletes the lease.
	Change(map[int64]*kvdpb.LeaseRecord) error
}

// localShard extends Records, which is released and cannot gain methods.
type localShard interface {
	// Start proposes changes behind all earlier ones. wait must be called, and returns what Change
	// would.
	//
	// lead asks for a command that leads the shard's writes: a write that is evaluated after Start
	// applies only if the command has applied before it. leads reports whether that holds.
	Start(changed map[int64]*kvdpb.LeaseRecord, lead bool) (wait func() error, leads bool)
	// DeleteKeys fences a marked lease whose spans are all in this shard, and deletes its keys in
	// one write. It returns the write's revision, or 0 if there are no keys. current reports
	// whether the lease still exists. After an error, the keys may or may not have been deleted.
	DeleteKeys(ctx context.Context, record *kvdpb.LeaseRecord, current func() bool) (revision int64, err error)
}

// Endings is notified of each marked lease, so that its keys are deleted, and of each expiry. Its
// methods must not block.
type Endings interface {
	Revoke(lease int64)
	Expired()
}
