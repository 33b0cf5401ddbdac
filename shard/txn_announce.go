package shard

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/request/reqctx"
	"github.com/kvd-io/kvd/internal/store/partlist"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/txn"
)

// StagedSink is an optional extension of [Sink], a published interface to which no method can be
// added. A parallel commit is committed as soon as every participating shard has
// logged its part of the writes. So a sink that has seen all parts may deliver their events before
// the shards log the commit decision.
//
// Without it, the sink gets those events only from Applied, after the commit decision.
type StagedSink interface {
	// Staged reports that the shard has logged its writes of a parallel commit whose outcome is
	// still undecided. If the commit succeeds, these writes are the shard's next events, and
	// Applied passes them again.
	//
	// The argument group identifies the commit. The sink may deliver the events early once it has
	// received as many reports for that commit as the argument parts says. parts is normally the
	// number of participating shards. If the commit may write a key in two revisions, parts is
	// higher by one, so that the sink never delivers early. The sink calls the function events, on
	// any goroutine, just before it delivers the events.
	//
	// A call in which events is nil withdraws the earlier report. That call comes before the
	// Applied call for the commit or abort, and before Restored and Closed.
	Staged(shard uint64, group string, parts int, events func() ([]Event, error))
}

// offeredPart describes this shard's writes of an undecided parallel commit, which were passed to
// [StagedSink.Staged] so that watches can get their events early.
type offeredPart struct {
	group string
	// withdrawn is closed when the transaction's commit or abort has been applied to the store, or
	// when the replica has stopped.
	withdrawn chan struct{}
	// delivered holds the events and the time at which they were handed out for delivery to
	// watches. It is nil before that.
	delivered atomic.Pointer[delivery]
}

type delivery struct {
	events []Event
	at     time.Time
}

// offerStaged passes the writes of a parallel commit that this shard has just logged to the sink,
// ahead of the commit decision. It does nothing if another transaction is undecided here, because
// that transaction's events could come first.
func (m *machine) offerStaged(c *kvdpb.ShardTransactions) {
	sink, ok := m.r.cfg.Sink.(StagedSink)
	if !ok || len(m.Txns.Prepared) != 1 || m.r.offered.Load() != nil {
		return
	}
	for _, p := range c.GetPrepares() {
		if p.Staged == nil || p.Staged.DeliverWithDecision || m.Txns.Prepared[string(p.Txn)] != p {
			continue
		}
		o := &offeredPart{group: string(p.Txn), withdrawn: make(chan struct{})}
		m.r.offered.Store(o)
		sink.Staged(m.r.cfg.Shard, o.group, partlist.Len(p), func() ([]Event, error) {
			txns, err := txn.DecodeStaged(p.Staged)
			events := eventsOf(countEffects(txns), txns)
			o.delivered.Store(&delivery{events: events, at: time.Now()})
			return events, err
		})
	}
}

// withdrawDecided is the counterpart of offerStaged, which passes the writes of an undecided
// transaction to the event sink early. Once the transaction's commit or abort has been applied,
// withdrawDecided tells the sink to drop those writes.
func (m *machine) withdrawDecided() {
	if o := m.r.offered.Load(); o != nil && m.Txns.Prepared[o.group] == nil {
		m.r.withdrawStaged()
	}
}

func (r *Replica) withdrawStaged() {
	if o := r.offered.Swap(nil); o != nil {
		r.cfg.Sink.(StagedSink).Staged(r.cfg.Shard, o.group, 0, nil)
		close(o.withdrawn)
	}
}

func countEffects(txns []command.Txn) (count int) {
	for i := range txns {
		count += len(txns[i].Effects)
	}
	return count
}

// awaitDelivered makes a serializable read at least as recent as the events that this member's
// watches have delivered, as in etcd. Watches may get the events of a parallel commit before the
// writes are in the store. So a read of those keys waits until the writes are applied. It waits at
// most until acknowledgedTimeout after the delivery, so that reads also succeed without quorum.
func (r *Replica) awaitDelivered(ctx context.Context) {
	o := r.offered.Load()
	if o == nil {
		return
	}
	d := o.delivered.Load()
	start, end, scoped := reqctx.ReadScope(ctx)
	read := keyspace.Span{Start: start, End: end}
	if d == nil || !scoped || !slices.ContainsFunc(d.events, func(e Event) bool { return read.Contains(e.KV.Key) }) {
		return
	}
	timeout := time.NewTimer(r.cfg.scaled(acknowledgedTimeout) - time.Since(d.at))
	defer timeout.Stop()
	select {
	case <-o.withdrawn:
	case <-timeout.C:
	case <-ctx.Done():
	}
}

// acknowledgedTimeout limits how long a serializable read waits until the outcome of a cross-shard
// transaction is applied. The limit is needed because a serializable read must also succeed without
// quorum.
const acknowledgedTimeout = 500 * time.Millisecond

// awaitAcknowledged lets a serializable read on the owner's member see the parallel commits that
// were acknowledged before the read, as it would see an acknowledged put.
func (r *Replica) awaitAcknowledged(ctx context.Context) {
	t := r.tenure.Load()
	if t == nil || t.parts.Unapplied() == nil {
		return
	}
	start, end, ok := reqctx.ReadScope(ctx)
	if w := t.parts.UnappliedIn(keyspace.Span{Start: start, End: end}); ok && w != nil {
		ctx, cancel := context.WithTimeout(ctx, t.cfg.scaled(acknowledgedTimeout))
		defer cancel()
		// After an error, the read is merely stale.
		_ = t.parts.AwaitApplied(ctx, w)
	}
}
