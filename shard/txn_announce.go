package shard

import (
	"github.com/kvd-io/kvd/internal/store/partlist"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/txn"
)

// offerStaged passes the writes of a parallel commit that this shard has just logged to the sink,
// ahead of the commit decision. It does nothing if another transaction is undecided here, because
// that transaction's events could come first.
func (m *machine) offerStaged(c *kvdpb.ShardTransactions) {
	if len(m.Txns.Prepared) != 1 || m.r.offered.Load() != nil {
		return
	}
	for _, p := range c.GetPrepares() {
		if p.Staged == nil || p.Staged.DeliverWithDecision || m.Txns.Prepared[string(p.Txn)] != p {
			continue
		}
		group := string(p.Txn)
		m.r.offered.Store(&group)
		m.r.cfg.Sink.Staged(m.r.cfg.Shard, group, partlist.Len(p), func() ([]Event, error) {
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
		r.cfg.Sink.Staged(r.cfg.Shard, *group, 0, nil)
	}
}

func countEffects(txns []command.Txn) (count int) {
	for i := range txns {
		count += len(txns[i].Effects)
	}
	return count
}
