package lessor

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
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
	// These methods build the errors that the lessor returns. NotOwner is for an operation that had
	// no effect, because this replica does not own the shard. Ambiguous is for an operation that
	// may have taken effect. ReadError is for a failed read.
	NotOwner() error
	Ambiguous(cause error) error
	ReadError(cause error) error
}

// Records stores the leases in the shard's log.
type Records interface {
	Scan(each func(record []byte) error) error
	// Start proposes changes of lease records, keyed by lease ID, after all earlier proposals. A
	// nil record deletes the lease. The caller must call wait, which returns once the changes are
	// applied. Only the lessor's goroutine calls Start.
	//
	// If the argument lead is true, Start tries to guarantee that the changes apply before the
	// shard's later writes. A write that is evaluated after Start then applies only if the changes
	// have applied. The result leads reports whether Start could give that guarantee.
	Start(changed map[int64]*kvdpb.LeaseRecord, lead bool) (wait func() error, leads bool)
	// DeleteKeys deletes, in one write, the keys of a lease that is marked as being revoked and
	// whose spans are all in this shard. It first blocks further attachments to the lease. It
	// returns the write's revision, or 0 if there are no keys. The callback current reports whether
	// the lease still exists. After an error, the keys may or may not have been deleted.
	DeleteKeys(ctx context.Context, record *kvdpb.LeaseRecord, current func() bool) (revision int64, err error)
}

// Endings receives the lessor's notifications. Its methods must not block or call the lessor.
type Endings interface {
	// Revoke is called for a lease that is marked as being revoked, so that its keys are deleted.
	Revoke(lease int64)
	// Stuck reports whether the deletion of a revoked lease waits for shards that do not respond.
	Stuck(lease int64) bool
	// Expired is called for each lease that expires.
	Expired()
}
