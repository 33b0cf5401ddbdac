package shard

import (
	"cmp"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/shard/txn"
)

// commitRecord decodes the transaction record in t, a write that commits a cross-shard transaction.
// void is true if the transaction already has an outcome, which can only be an abort. All replicas
// then drop the effects of t.
func (m *machine) commitRecord(t *command.Txn) (r *kvdpb.TxnRecord, void bool, err error) {
	r = &kvdpb.TxnRecord{}
	if err := proto.Unmarshal(t.Record, r); err != nil {
		return nil, false, fmt.Errorf("decode transaction record: %w", err)
	}
	if m.Txns.Records[string(r.GetTxn())] != nil {
		return r, true, nil
	}
	r.Revision = t.Revision
	return r, false, nil
}

// stageCommit adds the record of a committed cross-shard transaction to the store's batch.
func (m *machine) stageCommit(staged *mvcc.Batch, r *kvdpb.TxnRecord) error {
	return m.setLocal(staged, shardstate.TxnRecordName(r.GetTxn()), r)
}

// recordBuffers holds buffers for encoding records. Larger records are allocated.
var recordBuffers = sync.Pool{New: func() any { return new([recordBufferBytes]byte) }}

const recordBufferBytes = 64 << 10

func (m *machine) setLocal(staged *mvcc.Batch, name []byte, msg proto.Message) error {
	buf := recordBuffers.Get().(*[recordBufferBytes]byte)
	defer recordBuffers.Put(buf)
	b, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(buf[:0], msg)
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	staged.SetLocal(name, b)
	return nil
}

// applyTransactions applies a command that checkTransactions has accepted.
func (m *machine) applyTransactions(staged *mvcc.Batch, c *kvdpb.ShardTransactions, index uint64) error {
	x, lastRevision := &m.Txns, m.LastRevision
	for _, p := range c.GetPrepares() {
		id := string(p.GetTxn())
		if x.Prepared[id] != nil {
			continue
		}
		x.Prepared[id] = p
		if err := m.setLocal(staged, shardstate.PreparedName(p.GetTxn()), p); err != nil {
			return err
		}
	}
	var applied [][]command.Txn
	effectCount := 0
	for _, d := range c.GetDecisions() {
		id := string(d.GetTxn())
		p := x.Prepared[id]
		if p == nil {
			continue
		}
		delete(x.Prepared, id)
		staged.DeleteLocal(shardstate.PreparedName(d.GetTxn()))
		if d.GetRevision() == 0 {
			continue
		}
		m.LastRevision = d.GetRevision()
		m.commits = append(m.commits, crossshard.CommitOf(p, d.GetRevision()))
		if p.Staged != nil {
			txns, err := m.commitStaged(staged, p)
			if err != nil {
				return err
			}
			applied, effectCount = append(applied, txns), effectCount+countEffects(txns)
			continue
		}
		effects, subs, err := m.expand(shardstate.EffectsOf(p.GetEffects()))
		if err != nil {
			return err
		}
		staged.By(p.GetWriter())
		staged.PutRevision(d.GetRevision(), effects, subs)
		applied = append(applied, []command.Txn{{Revision: d.GetRevision(), Effects: effects, Subs: subs}})
		effectCount += len(effects)
	}
	for _, a := range c.GetAborts() {
		id := string(a.GetTxn())
		if x.Records[id] != nil {
			continue
		}
		x.Records[id] = a
		if err := m.setLocal(staged, shardstate.TxnRecordName(a.GetTxn()), a); err != nil {
			return err
		}
	}
	for _, txn := range c.GetForgets() {
		// A transaction's record belongs to the shard that holds the key r.Anchor. If a split has
		// moved that key to the child shard, only the child may remove the record.
		if r := x.Records[string(txn)]; r != nil && m.Span.Contains(r.GetAnchor()) {
			m.forgotten.Add(r)
			delete(x.Records, string(txn))
			staged.DeleteLocal(shardstate.TxnRecordName(txn))
		}
	}
	m.Ownership.ApplyWrite()
	m.progress = m.AppendProgress(m.progress[:0])
	staged.SetLocal(shardstate.ProgressRecord, m.progress)
	if err := staged.Commit(); err != nil {
		return err
	}
	m.publishProgress(index)
	m.tellTransactions(c, shardstate.Accepted, index)
	events := eventsOf(effectCount, applied...)
	if invariants.Enabled {
		m.checkEvents(events, lastRevision)
	}
	m.withdrawDecided()
	m.r.cfg.Sink.Applied(m.r.cfg.Shard, index, events)
	m.offerStaged(c)
	return nil
}

// commitStaged applies a parallel commit that has succeeded: it adds the writes in the prepared
// transaction p to the store's batch. It also adds a record from which the other participating
// shards can learn that the commit succeeded.
func (m *machine) commitStaged(staged *mvcc.Batch, p *kvdpb.Prepared) ([]command.Txn, error) {
	txns, err := txn.DecodeStaged(p.Staged)
	if err != nil {
		return nil, err
	}
	for i := range txns {
		t := &txns[i]
		if t.Effects, t.Subs, err = m.expand(t.Effects, t.Subs); err != nil {
			return nil, err
		}
		staged.By(t.Writer)
		staged.PutRevision(t.Revision, t.Effects, t.Subs)
	}
	r := crossshard.CommitOf(p, p.Staged.LastRevision).Record
	m.Txns.Records[string(r.Txn)] = r
	crossshard.AddPartners(m.Txns.Partners, p)
	return txns, cmp.Or(m.stageCommit(staged, r), m.setLocal(staged, shardstate.PartnersRecord, m.Txns.Partners))
}

// reportCommits adds the cross-shard commits that the store has just applied to the member's ledger
// of such commits (see package crossshard).
func (m *machine) reportCommits() {
	if txns := m.r.cfg.Txns; txns != nil {
		for _, c := range m.commits {
			txns.Ledger().Applied(m.r.cfg.Shard, c)
		}
	}
	m.commits = nil
}

// tellTransactions reports the result of a command with cross-shard transaction steps to the write
// pipeline, if this process proposed the command.
func (m *machine) tellTransactions(c *kvdpb.ShardTransactions, rejection shardstate.Rejection, index uint64) {
	m.r.tenure.Load().entryApplied(c.GetEpoch(), c.GetSeq(), rejection, index)
}

// dropSeeded removes the transaction records that moved to the child of a finished split.
func (m *machine) dropSeeded(staged *mvcc.Batch) {
	child := shardstate.SpanOf(m.Pending)
	for id, r := range m.Txns.Records {
		if child.Contains(r.GetAnchor()) {
			delete(m.Txns.Records, id)
			staged.DeleteLocal(shardstate.TxnRecordName(r.GetTxn()))
		}
	}
}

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
		m.r.cfg.Sink.Staged(m.r.cfg.Shard, group, crossshard.CountParticipants(p), func() ([]Event, error) {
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
