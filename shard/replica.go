package shard

import (
	"context"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Replica is one member's copy of a shard: the state machine of its raft group
// and, while this process owns the shard, the owner's runtime (tenure). All
// methods but those of multiraft.StateMachine are safe for concurrent use.
type Replica struct {
	cfg Config
	log *zap.Logger

	// Only the apply goroutine writes these fields.
	fsm machine

	store atomic.Pointer[mvcc.Store]
	// loaded is set if [Replica.Prepare] has already loaded the shard's state from the store.
	loaded bool
	// failed is the error that stopped apply, if any.
	failed  atomic.Pointer[error]
	view    atomic.Pointer[shardstate.View]
	applied appliedIndex
	// tenure holds the state that this process needs as the shard's owner, such as latches and the
	// read lease. It belongs to the last epoch that this process owned, which may have ended.
	tenure atomic.Pointer[tenure]
	// offered is the ID of the undecided parallel commit whose writes this shard has passed to
	// [Sink.Staged], or nil.
	offered atomic.Pointer[string]

	counters counters
	surveyed atomic.Pointer[survey]
	traffic  traffic
	slow     *logging.SlowestList[SlowWrite]
	// slack limits how much a merge may extend the TTLs of client leases.
	slack  slackBudget
	passes passCounter

	driver   driver
	proposer proposer
	// changed holds a channel that signals changes by being closed and replaced. That happens when
	// the shard's ownership or descriptor changes, and when this process starts or ends a period of
	// ownership ([tenure]).
	changed atomic.Pointer[chan struct{}]
}

// counters holds the counts that [Replica.Stats] reports.
type counters struct {
	revisionAlarms atomic.Uint64
	rejected       atomic.Uint64
	resent         atomic.Uint64
	claims         atomic.Uint64
	ended          atomic.Uint64
	leaseRenewals  atomic.Uint64
	recovered      atomic.Uint64
	expired        atomic.Uint64
}

// Stats holds counts since the replica was created.
type Stats struct {
	// RevisionAlarms counts writes that were rejected because their revision was
	// not above the shard's last one. Anything but zero is a defect.
	RevisionAlarms uint64
	// Rejected counts the rejected commands. Resent counts the batches that were proposed again.
	// Claims counts how often this process became the owner, and Ended how often it stopped serving
	// as the owner. LeaseRenewals counts the ReadIndex calls for read leases.
	Rejected, Resent, Claims, Ended, LeaseRenewals uint64
	// RecoveredTxns counts the cross-shard transactions whose outcome had to be queried.
	// ExpiredLatches counts the transactions whose latches were released because their coordinator
	// stopped responding.
	RecoveredTxns, ExpiredLatches uint64
}

// Stats returns the replica's counts.
func (r *Replica) Stats() Stats {
	return Stats{
		RevisionAlarms: r.counters.revisionAlarms.Load(),
		Rejected:       r.counters.rejected.Load(),
		Resent:         r.counters.resent.Load(),
		Claims:         r.counters.claims.Load(),
		Ended:          r.counters.ended.Load(),
		LeaseRenewals:  r.counters.leaseRenewals.Load(),
		RecoveredTxns:  r.counters.recovered.Load(),
		ExpiredLatches: r.counters.expired.Load(),
	}
}

// New returns a replica. Its store is opened by Open, which the raft group
// calls.
func New(cfg Config) (*Replica, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	r := &Replica{
		cfg: cfg,
		log: cfg.Logger.With(zap.Uint64("shard", cfg.Shard), zap.Uint64("replica", cfg.Replica)),
	}
	r.fsm.r, r.slow = r, newSlowWrites()
	r.view.Store(&shardstate.View{})
	r.driver = driver{r: r, cfg: &r.cfg, log: r.log}
	r.proposer = proposer{cfg: &r.cfg}
	changed := make(chan struct{})
	r.changed.Store(&changed)
	return r, nil
}

// Shard returns the shard's id.
func (r *Replica) Shard() uint64 { return r.cfg.Shard }

// ID returns the replica's id.
func (r *Replica) ID() uint64 { return r.cfg.Replica }

// Store returns the replica's store, or nil before Open. After Close, the store's methods return
// mvcc.ErrClosed.
func (r *Replica) Store() *mvcc.Store { return r.store.Load() }

// Descriptor returns the shard descriptor that this replica has applied. It returns nil until the
// raft group's first command (Init) has applied. The caller must not modify the result.
func (r *Replica) Descriptor() *kvdpb.Descriptor { return r.view.Load().Desc }

// Pending returns the child of an unfinished split, or nil.
func (r *Replica) Pending() *kvdpb.Descriptor { return r.view.Load().Pending }

// Merge returns the merge state that this replica has applied.
func (r *Replica) Merge() shardstate.MergeState { return r.view.Load().Merge() }

// Owner returns the owner's member ID and epoch, as far as this replica has applied them. The ID is
// 0 if there is no owner.
func (r *Replica) Owner() (member, epoch uint64) {
	o := r.view.Load().Ownership
	if o.Released {
		return 0, o.Epoch
	}
	return o.Member, o.Epoch
}

// Phase is the replica's ownership state, as shown to operators.
type Phase string

// Phases of a replica.
const (
	PhaseFollowing Phase = "following"
	PhaseClaiming  Phase = "claiming"
	PhaseWaiting   Phase = "waiting"
	PhaseServing   Phase = "serving"
	PhaseSplitting Phase = "splitting"
	// PhaseMerging means that the shard is frozen while its left neighbor takes over its keys.
	PhaseMerging Phase = "merging"
	// PhaseUnfed means that the replica was added to a running raft group and received only the
	// raft log, but no snapshot. The log lacks some of the shard's data, so the replica must be
	// replaced.
	PhaseUnfed Phase = "unfed"
	// PhaseFailed means that the replica's store is corrupt, so the replica only votes.
	PhaseFailed Phase = "broken"
)

// Owns reports whether a replica in this phase is the owner of its shard, or is about to be.
func (p Phase) Owns() bool { return p == PhaseClaiming || p == PhaseWaiting || p.Serves() }

// Serves reports whether a replica in this phase is an owner that has started serving.
func (p Phase) Serves() bool { return p == PhaseServing || p == PhaseSplitting || p == PhaseMerging }

// Phase returns the replica's ownership state.
func (r *Replica) Phase() Phase {
	t := r.tenure.Load()
	switch {
	case r.failed.Load() != nil:
		return PhaseFailed
	case t != nil && t.Serves() && t.frozen.Load():
		return PhaseMerging
	case t != nil && t.Serves():
		if r.view.Load().Pending != nil || t.moving.Load() {
			return PhaseSplitting
		}
		return PhaseServing
	case t != nil && !t.Over():
		return PhaseWaiting
	case r.Leads():
		return PhaseClaiming
	case r.cfg.Joined && !r.view.Load().Initialized && r.applied.Load() > 0:
		return PhaseUnfed
	}
	return PhaseFollowing
}

// Status returns the replica's status.
func (r *Replica) Status() *kvdpb.ReplicaStatus {
	s := r.Brief()
	if store := r.store.Load(); store != nil {
		sizes := r.Sizes()
		s.SizeBytes, s.Keys = max(sizes.DiskBytes, sizes.LiveBytes), r.liveKeys(store, sizes)
	}
	return s
}

// Brief is Status without the sizes and the key count, which are slow to compute.
func (r *Replica) Brief() *kvdpb.ReplicaStatus {
	owner, epoch := r.Owner()
	index, revision := r.Applied()
	store := r.store.Load()
	return &kvdpb.ReplicaStatus{
		Shard:        r.cfg.Shard,
		Replica:      r.cfg.Replica,
		OwnerMember:  owner,
		Epoch:        epoch,
		AppliedIndex: index,
		Revision:     revision,
		Phase:        string(r.Phase()),
		Traffic:      r.Traffic(),
		AwaitedKeys:  r.awaitedKeys(),
		Damaged:      store != nil && store.Damage() != nil,
	}
}

// Serving reports whether this replica owns the shard and serves it.
func (r *Replica) Serving() bool {
	t := r.tenure.Load()
	return t != nil && t.Serves()
}

// Applied returns the raft index and the largest revision that are applied and
// can be read from the store.
func (r *Replica) Applied() (index uint64, revision int64) {
	return r.applied.Load(), r.fsm.published.Load()
}

// Do serves a request. It does not block, because slow work runs on the workers. Done is called
// exactly once, possibly before Do returns.
func (r *Replica) Do(req *Request) {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		req.Done(nil, r.notServing())
		return
	}
	t.do(req)
}

func (r *Replica) notOwner() error {
	member, epoch := r.Owner()
	return &NotOwnerError{Shard: r.cfg.Shard, Owner: member, Epoch: epoch}
}

func (r *Replica) ambiguous(cause error) error {
	return &AmbiguousError{Shard: r.cfg.Shard, Cause: cause}
}

// changes returns a channel that is closed when the shard's ownership or descriptor next changes,
// or the owner's runtime ([tenure]) starts or ends.
func (r *Replica) changes() <-chan struct{} { return *r.changed.Load() }

func (r *Replica) notifyChange() {
	next := make(chan struct{})
	close(*r.changed.Swap(&next))
}

// AwaitApplied returns nil once the replica has applied a raft index, and an error if it is closed
// or ctx ends before.
func (r *Replica) AwaitApplied(ctx context.Context, index uint64) error {
	return r.applied.wait(ctx, index)
}
