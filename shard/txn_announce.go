package shard

import (
	"github.com/kvd-io/kvd/internal/store/partlist"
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
		group := string(p.Txn)
		m.r.offered.Store(&group)
		sink.Staged(m.r.cfg.Shard, group, partlist.Len(p), func() ([]Event, error) {
			txns, err := txn.DecodeStaged(p.Staged)
			return eventsOf(countEffects(txns), txns), err
		})
	}
}

// withdrawDecided is the counterpart of offerStaged, which passes the writes of an undecided
// transaction to the event sink early. Once the transaction's commit or abort has been applied,
// withdrawDecided tells the sink to drop those writes.
func (m *machine) withdrawDecided() {
	if group := m.r.offered.Load(); group != nil && m.Txns.Prepared[*group] == nil {
		m.r.withdrawStaged()
	}
}

func (r *Replica) withdrawStaged() {
	if group := r.offered.Swap(nil); group != nil {
		r.cfg.Sink.(StagedSink).Staged(r.cfg.Shard, *group, 0, nil)
	}
}

func countEffects(txns []command.Txn) (count int) {
	for i := range txns {
		count += len(txns[i].Effects)
	}
	return count
}
