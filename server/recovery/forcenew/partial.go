package forcenew

import (
	"bytes"
	"cmp"
	"slices"
	"sort"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// txnAudit finds the cross-shard transactions that one shard has committed but another shard never
// will. That can happen because the surviving Raft logs lag by different amounts.
type txnAudit struct {
	shards []*shardEnd
	// txns holds what the logs and stores show of each transaction, by ID.
	txns map[string]*txnTrace
	// horizon is the highest revision whose commit entry may have been truncated from a Raft log.
	// The audit can miss transactions up to that revision.
	horizon int64
}

// shardEnd is a shard's state at the end of its log.
type shardEnd struct {
	start    []byte
	revision int64
	// prepared holds the IDs of the transactions that are prepared in this shard but not yet
	// decided. recorded holds the IDs of the transactions for which this shard still has a commit
	// record. Transaction recovery will find those records.
	prepared, recorded map[string]bool
}

type txnTrace struct {
	// Commit holds the transaction's keys and commit revision, as far as the Raft logs show them.
	// The keys are missing if the transaction's prepare entries were truncated from the logs. The
	// revision is missing if no shard has committed the transaction.
	crossshard.Commit
	staged bool
	// applied means that a shard has certainly committed its part, and discarded that a shard has
	// aborted its part. abortRecord means that a shard has logged an abort for an inquiry.
	applied, discarded, abortRecord bool
}

// aborted reports whether the transaction was aborted. An abort record alone does not prove that,
// because a shard that has removed its commit record also logs one for a late inquiry.
func (t *txnTrace) aborted() bool { return t.discarded || t.abortRecord && !t.applied }

// txnSteps holds the transaction steps in one Raft command.
type txnSteps struct {
	*kvdpb.ShardTransactions
	// anchored holds the commit records that this shard wrote as a transaction's anchor (the shard
	// that stores the outcome).
	anchored []*kvdpb.TxnRecord
	// revision is the highest revision that applying the command produces, or 0 if it produces
	// none.
	revision int64
	// merged is set if that revision comes from another shard, whose log the audit does not see.
	merged bool
}

// commandSource calls a function with each command in a part of a log.
type commandSource func(func(cmd []byte) error) error

func (source commandSource) each(fn func(txnSteps)) error {
	var batch command.Batch
	return source(func(cmd []byte) error {
		var s txnSteps
		if !command.IsBatch(cmd) {
			c := &kvdpb.ShardCommand{}
			if err := proto.Unmarshal(cmd, c); err != nil {
				return err
			}
			s.ShardTransactions, s.revision = c.GetTransactions(), c.GetAbsorbChunk().GetSeal().GetRevision()
			s.merged = s.revision != 0
			for _, d := range s.GetDecisions() {
				s.revision = max(s.revision, d.Revision)
			}
			fn(s)
			return nil
		}
		if err := batch.Decode(cmd); err != nil {
			return err
		}
		for _, t := range batch.Txns {
			s.revision = t.Revision
			if len(t.Record) > 0 {
				r := &kvdpb.TxnRecord{}
				if err := proto.Unmarshal(t.Record, r); err != nil {
					return err
				}
				r.Revision, s.anchored = t.Revision, append(s.anchored, r)
			}
		}
		fn(s)
		return nil
	})
}

// addShard adds the local replica of a shard to the audit. stored is the state in the replica's
// store. retained yields all commands that are still in its Raft log, and unapplied yields those
// that the store has not applied yet. truncated is set if the log does not begin at the first
// entry.
func (a *txnAudit) addShard(start []byte, stored *shardstate.State, retained, unapplied commandSource, truncated bool) error {
	end := &shardEnd{start: start, revision: stored.LastRevision, prepared: map[string]bool{}, recorded: map[string]bool{}}
	a.shards = append(a.shards, end)
	for id, p := range stored.Txns.Prepared {
		end.prepared[id] = true
		a.notePart(p)
	}
	for id, r := range stored.Txns.Records {
		end.recorded[id] = r.Revision != 0
		a.noteRecord(r)
		if r.Revision != 0 {
			a.trace(r.Txn).applied = true
		}
	}
	var first int64
	err := retained.each(func(s txnSteps) {
		first = cmp.Or(first, s.revision)
		a.note(s)
		if s.merged {
			a.horizon = max(a.horizon, s.revision)
		}
	})
	if truncated {
		a.horizon = max(a.horizon, min(stored.LastRevision, cmp.Or(first, stored.LastRevision)))
	}
	return cmp.Or(err, unapplied.each(func(s txnSteps) { a.apply(end, s) }))
}

func (a *txnAudit) trace(id []byte) *txnTrace {
	if a.txns == nil {
		a.txns = map[string]*txnTrace{}
	}
	if a.txns[string(id)] == nil {
		a.txns[string(id)] = &txnTrace{Commit: crossshard.Commit{Record: &kvdpb.TxnRecord{}}}
	}
	return a.txns[string(id)]
}

func (a *txnAudit) note(s txnSteps) {
	for _, p := range s.GetPrepares() {
		a.notePart(p)
	}
	for _, d := range s.GetDecisions() {
		if t := a.trace(d.Txn); d.Revision == 0 {
			t.discarded = true
		} else {
			t.Record.Revision, t.applied = d.Revision, true
		}
	}
	for _, r := range slices.Concat(s.anchored, s.GetAborts()) {
		a.noteRecord(r)
	}
}

func (a *txnAudit) notePart(p *kvdpb.Prepared) {
	t := a.trace(p.Txn)
	t.Record.Anchor, t.Record.Participants = p.Anchor, crossshard.ParticipantSpans(p)
	t.staged, t.First = p.Staged != nil, p.Staged.GetFirstRevision()
}

func (a *txnAudit) noteRecord(r *kvdpb.TxnRecord) {
	t := a.trace(r.Txn)
	t.Record.Revision, t.abortRecord = max(t.Record.Revision, r.Revision), t.abortRecord || r.Revision == 0
	if participants := crossshard.ParticipantSpans(r); len(participants) > 0 {
		t.Record.Anchor, t.Record.Participants = r.Anchor, participants
	}
}

func (a *txnAudit) apply(end *shardEnd, s txnSteps) {
	end.revision = max(end.revision, s.revision)
	for _, p := range s.GetPrepares() {
		end.prepared[string(p.Txn)] = true
	}
	for _, d := range s.GetDecisions() {
		if id := string(d.Txn); end.prepared[id] {
			delete(end.prepared, id)
			end.recorded[id] = d.Revision != 0 && a.trace(d.Txn).staged
		}
	}
	for _, r := range s.anchored {
		end.recorded[string(r.Txn)] = true
	}
	for _, id := range s.GetForgets() {
		delete(end.recorded, string(id))
	}
}

// partialTxns describes the cross-shard transactions that will be only partly committed after
// the recovery.
type partialTxns struct {
	count int
	// first is the lowest revision of any partly committed transaction. lastComplete is a revision
	// at which all transactions are known to be complete. It also allows for transactions that the
	// audit cannot see because a Raft log was truncated.
	first, lastComplete int64
}

func (a *txnAudit) result() partialTxns { return a.each(func(*kvdpb.PartialTransaction) {}) }

// each calls fn with each partly committed transaction, in no particular order, and sums them up.
func (a *txnAudit) each(fn func(*kvdpb.PartialTransaction)) (p partialTxns) {
	slices.SortFunc(a.shards, func(x, y *shardEnd) int { return bytes.Compare(x.start, y.start) })
	for id, t := range a.txns {
		if t.aborted() || t.Record.Revision == 0 || len(t.Record.Participants) == 0 {
			continue
		}
		var missing [][]byte
		for _, key := range t.Keys() {
			// A shard applies revisions in order, so a shard that has reached the transaction's
			// revision has committed its share of the transaction.
			s := a.shardOf(key)
			if s.revision >= t.Record.Revision || s.prepared[id] && a.recoverable(id, t) {
				continue
			}
			first, complete := cmp.Or(t.First, t.Record.Revision), max(s.revision, 1)
			if s.revision >= a.horizon {
				complete = max(complete, first-1)
			}
			missing = append(missing, key)
			p.first, p.lastComplete = min(first, cmp.Or(p.first, first)), min(complete, cmp.Or(p.lastComplete, complete))
		}
		if len(missing) > 0 {
			p.count++
			fn(&kvdpb.PartialTransaction{FirstRevision: cmp.Or(t.First, t.Record.Revision), LastRevision: t.Record.Revision, Missing: missing})
		}
	}
	return p
}

// recoverable reports whether transaction recovery will find out that the given transaction has
// committed. Only then will a shard that has merely prepared the transaction commit it too.
// Recovery queries other shards for their records of the transaction. If one of these shards has
// already removed its record, recovery concludes that the transaction was aborted.
func (a *txnAudit) recoverable(id string, t *txnTrace) bool {
	if !t.staged {
		return a.shardOf(t.Record.Anchor).recorded[id]
	}
	return !slices.ContainsFunc(t.Keys(), func(key []byte) bool {
		s := a.shardOf(key)
		return !s.prepared[id] && !s.recorded[id]
	})
}

func (a *txnAudit) shardOf(key []byte) *shardEnd {
	after := sort.Search(len(a.shards), func(i int) bool { return bytes.Compare(a.shards[i].start, key) > 0 })
	return a.shards[max(after-1, 0)]
}

// audit adds a local replica to an audit. stored is the state in its store, at the applied index.
func (l local) audit(a *txnAudit, shard, replica uint64, start []byte, stored *shardstate.State, applied uint64) error {
	log, err := l.Logs.Log(l.group(shard), replica)
	if err != nil {
		return err
	}
	retained := func(fn func([]byte) error) error { return l.Logs.Retained(l.group(shard), replica, fn) }
	unapplied := func(fn func([]byte) error) error { return l.Logs.Commands(l.group(shard), replica, applied, fn) }
	seeded := stored.Desc.GetParent() != 0 || stored.Desc.GetRestored() // its first commits are in another log
	return a.addShard(start, stored, retained, unapplied, seeded || !log.Whole)
}
