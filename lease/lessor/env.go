package lessor

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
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
	// Memory is the tenant's memory budget, to which the leases are charged. It is nil in the host
	// cluster.
	Memory *memlimit.Budget
	// Standby reports whether lease expiry is suspended.
	Standby func() bool
	Now     func() time.Time
	Log     *zap.Logger
}

// Tenure is the lessor's interface to its shard during one period in which the local replica owns
// the shard.
type Tenure interface {
	// Served returns the key range that this owner serves. Serveable returns an error unless this
	// owner serves all of the given spans.
	Served() keyspace.Span
	Serveable([]keyspace.Span) error
	// Confirm sends a new request to the sequencer, and calls done with the response. Success
	// proves that no other replica owned the shard at that time. Confirmed does the same
	// synchronously.
	Confirm(ctx context.Context, done func(ownership.Grant, error))
	Confirmed(ctx context.Context) (ownership.Grant, error)
	// Exclude latches a span exclusively until release is called.
	Exclude(ctx context.Context, span keyspace.Span) (release func(), err error)
	// Level returns the cluster compatibility level that the shard's Raft log has reached.
	Level() version.Level
	// These methods build the errors that the lessor returns. NotOwner is for an operation that had
	// no effect, because this replica does not own the shard. Ambiguous is for an operation that
	// may have taken effect. ReadError is for a failed read.
	NotOwner() error
	Ambiguous(cause error) error
	ReadError(cause error) error
}

// Records stores the leases in the shard's log. Only the lessor's goroutine calls it.
type Records interface {
	Scan(each func(record []byte) error) error
	// Change writes lease records, keyed by lease ID, and returns once they are applied. A nil
	// record deletes the lease.
	Change(map[int64]*kvdpb.LeaseRecord) error
}

// Endings receives the lessor's notifications. Revoke is called for a lease that is marked as being
// revoked, so that its keys are deleted. Expired is called for each lease that expires. The methods
// must not block.
type Endings interface {
	Revoke(lease int64)
	Expired()
}
