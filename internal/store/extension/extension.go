package extension

import (
	"context"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// StuckLeases extends shard.Leases.
//
// Without it, the leases that wait for an unavailable shard count toward the lessor's limit on
// unfinished revocations, and can delay the expiry of others.
type StuckLeases interface {
	// Stuck reports whether the deletion of a revoked lease waits for shards that do not respond.
	// It must not block or call the lessor.
	Stuck(lease int64) bool
}

// LeaseMemory extends shard.Leases.
//
// Without it, leases count against no memory budget, as in a cluster without tenants.
type LeaseMemory interface {
	// Memory returns the tenant's memory budget, or nil if there is none.
	Memory() *memlimit.Budget
}

// LeaseShard extends lessor.Records.
//
// Without it, the lessor proposes one Raft command at a time, and leaves the deletion of a lease's
// keys to lessor.Endings.
type LeaseShard interface {
	// Start proposes changes of lease records, ordered after all earlier proposals, and does not
	// wait for them. The caller must call wait, which returns the same result as Records.Change.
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

// StandbyWriter extends router.Replica.
//
// Without it, a standby's writes fail as if the member had no replica.
type StandbyWriter interface {
	// History writes events from a standby's source cluster.
	History(context.Context, *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error)
}

// LenientStore extends the store.Store of a continuous backup.
//
// Without it, a restore fails if it cannot read a change to users, roles, leases or the
// configuration.
type LenientStore interface {
	// LostState returns nil if reading should continue without the changes that err describes.
	LostState(err error) error
}
