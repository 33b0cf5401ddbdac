package lessor

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// Env is all that a lessor uses.
type Env struct {
	Tenure
	// Ctx ends with the tenure.
	Ctx     context.Context
	Records Records
	Endings Endings
	// Standby tells whether no lease may end here.
	Standby func() bool
	Now     func() time.Time
	Log     *zap.Logger
}

// Tenure is the ownership of the shard.
type Tenure interface {
	// Served is what it serves; Serveable tells why it does not serve some spans.
	Served() keyspace.Span
	Serveable([]keyspace.Span) error
	// Confirm gets a reading of the sequencer, asked for now, at which nobody else served the
	// shard. Confirmed waits for one.
	Confirm(ctx context.Context, done func(ownership.Grant, error))
	Confirmed(ctx context.Context) (ownership.Grant, error)
	// Exclude waits until nobody else uses a span, and keeps them out until release.
	Exclude(ctx context.Context, span keyspace.Span) (release func(), err error)
	// Level is the one that the log has.
	Level() version.Level
	// NotOwner is the error of what did not happen, Ambiguous of what may have, and ReadError of
	// what could not be read.
	NotOwner() error
	Ambiguous(cause error) error
	ReadError(cause error) error
}

// Records are the leases as the shard's log has them. One goroutine uses them.
type Records interface {
	Scan(each func(record []byte) error) error
	// Change returns once the records are applied; nil drops one.
	Change(map[int64]*kvdpb.LeaseRecord) error
}

// Endings is told of each lease that was marked, so that its keys are deleted, and of each whose
// time was over. It must not block.
type Endings interface {
	Revoke(lease int64)
	Expired()
}
