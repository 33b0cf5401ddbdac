package shard

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/readscope"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
)

// stagedSink extends Sink, which is released and cannot gain methods. A commit group is committed
// once every participant has its part, so a sink that has seen all parts may deliver their events
// before the decisions are logged.
type stagedSink interface {
	// Staged reports that the shard has applied its part of a commit group that has the given
	// number of parts. If the group commits, the part's events are the next ones of the shard, and
	// Applied passes them again. No key occurs in two of their revisions. The sink calls events
	// just before it delivers them, on any goroutine.
	//
	// A call with nil events withdraws the part. It precedes Applied for the decision, Restored and
	// Closed.
	Staged(shard uint64, group string, parts int, events func() ([]Event, error))
}

// offeredPart is a staged part that has been passed to the sink.
type offeredPart struct {
	group string
	// withdrawn is closed when the store has the outcome, or the replica has stopped.
	withdrawn chan struct{}
	// delivered is nil until watches may have seen the events.
	delivered atomic.Pointer[delivery]
}

type delivery struct {
	events []Event
	at     time.Time
}

// offerStaged passes a newly staged part to the sink. Any other undecided part could precede it.
func (m *machine) offerStaged(c *kvdpb.ShardTransactions) {
	sink, ok := m.r.cfg.Sink.(stagedSink)
	if !ok || len(m.Txns.Prepared) != 1 || m.r.offered.Load() != nil {
		return
	}
	for _, p := range c.GetPrepares() {
		if p.Staged == nil || m.Txns.Prepared[string(p.Txn)] != p {
			continue
		}
		o := &offeredPart{group: string(p.Txn), withdrawn: make(chan struct{})}
		m.r.offered.Store(o)
		sink.Staged(m.r.cfg.Shard, o.group, len(p.Participants), func() ([]Event, error) {
			txns, err := decodeStaged(p.Staged)
			events := eventsOf(countEffects(txns), txns)
			o.delivered.Store(&delivery{events: events, at: time.Now()})
			return events, err
		})
	}
}

// withdrawDecided withdraws the offered part if its decision has been applied.
func (m *machine) withdrawDecided() {
	if o := m.r.offered.Load(); o != nil && m.Txns.Prepared[o.group] == nil {
		m.r.withdrawStaged()
	}
}

func (r *Replica) withdrawStaged() {
	if o := r.offered.Swap(nil); o != nil {
		r.cfg.Sink.(stagedSink).Staged(r.cfg.Shard, o.group, 0, nil)
		close(o.withdrawn)
	}
}

func countEffects(txns []command.Txn) (count int) {
	for i := range txns {
		count += len(txns[i].Effects)
	}
	return count
}

// awaitDelivered lets a serializable read see every event that this member's watches have seen, as
// it does in etcd. Without quorum, reads stop waiting acknowledgedTimeout after the delivery.
func (r *Replica) awaitDelivered(ctx context.Context) {
	o := r.offered.Load()
	if o == nil {
		return
	}
	d := o.delivered.Load()
	start, end, scoped := readscope.From(ctx)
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
