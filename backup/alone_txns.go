package backup

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// shardTxns holds the state of the cross-shard transactions in one replica, as of the time when the
// replica was pinned for the snapshot.
type shardTxns struct {
	shardstate.TxnTable
	start []byte
	// revision is the last revision that the replica has applied, including transactions that only
	// read from this shard. A shard applies revisions in order, so the replica has all writes up to
	// it.
	revision int64
	// commits and forgotten are those of tailCopy, if the pinned replica is such a copy.
	commits   []crossshard.Commit
	forgotten int64
}

// loadTxns reads the transactions of a pinned replica. It fails unless the replica stores the keys.
func loadTxns(pin *shard.Pinned, keys keyspace.Span) (*shardTxns, error) {
	sn := pin.NewSnapshot()
	defer sn.Close()
	var state shardstate.State
	if err := state.LoadFrom(sn); err != nil {
		return nil, err
	}
	if stored := storedKeys(state.Desc, state.Pending); !stored.ContainsSpan(keys) {
		return nil, fmt.Errorf("the replica has the keys %s, not %s", stored, keys)
	}
	s := &shardTxns{start: keys.Start, revision: max(state.LastRevision, pin.LastRevision())}
	if !keys.Overlaps(state.Span) {
		s.revision = state.PendingRevision // later writes to the frozen half went to the child
	}
	if err := state.Txns.Load(sn); err != nil {
		return nil, err
	}
	s.TxnTable = state.Txns
	s.Partners = state.ValidPartners()
	return s, nil
}

// proto returns what another member needs to decide the transactions, without their writes.
func (s *shardTxns) proto() *kvdpb.SurvivorState {
	state := &kvdpb.SurvivorState{
		Revision: s.revision, Records: slices.Collect(maps.Values(s.Records)), Commits: encodeCommits(s.commits), ForgottenRevision: s.forgotten,
		Partners: s.Partners,
	}
	for _, p := range s.Prepared {
		brief := &kvdpb.Prepared{Txn: p.Txn, Anchor: p.Anchor, Participants: crossshard.ParticipantSpans(p)}
		if p.Staged != nil {
			brief.Staged = &kvdpb.StagedWrites{FirstRevision: p.Staged.FirstRevision, LastRevision: p.Staged.LastRevision}
		}
		state.Prepared = append(state.Prepared, brief)
	}
	return state
}

func encodeCommits(commits []crossshard.Commit) (encoded []*kvdpb.SurvivingCommit) {
	for _, c := range commits {
		encoded = append(encoded, &kvdpb.SurvivingCommit{Record: c.Record, FirstRevision: c.First})
	}
	return encoded
}

func decodeCommits(encoded []*kvdpb.SurvivingCommit) (commits []crossshard.Commit) {
	for _, c := range encoded {
		if c.Record != nil {
			commits = append(commits, crossshard.Commit{Record: c.Record, First: c.FirstRevision})
		}
	}
	return commits
}

// survivorSource is a source that can be part of a snapshot without quorum. Its methods may be
// called only if it was opened with pinRequest.survivor.
type survivorSource interface {
	source
	transactions() *shardTxns
	// settle makes read return the history from compact to upto, including the prepared writes of
	// the committed transactions. It must be called before read.
	settle(upto, compact int64, committed []*kvdpb.TxnDecision)
}

func (l *localSource) transactions() *shardTxns { return l.txns }

func (l *localSource) settle(upto, _ int64, committed []*kvdpb.TxnDecision) {
	l.request.revision = upto
	for _, c := range committed {
		if p := l.txns.Prepared[string(c.GetTxn())]; p != nil {
			l.pending = append(l.pending, pendingPart{p, c.Revision})
		}
	}
}

func (r *remoteSource) transactions() *shardTxns {
	state := r.head.Survivor
	s := &shardTxns{start: r.head.Start, revision: state.Revision, commits: decodeCommits(state.Commits), forgotten: state.ForgottenRevision}
	s.Prepared, s.Records = map[string]*kvdpb.Prepared{}, map[string]*kvdpb.TxnRecord{}
	s.Partners = state.Partners
	for _, p := range state.Prepared {
		s.Prepared[string(p.Txn)] = p
	}
	for _, record := range state.Records {
		s.Records[string(record.Txn)] = record
	}
	return s
}

func (r *remoteSource) settle(upto, compact int64, committed []*kvdpb.TxnDecision) {
	r.resumption.Revision, r.resumption.CompactRevision, r.resumption.Committed = upto, compact, committed
}

// auditTxns finds the cross-shard transactions that are known to be committed, and the partial ones
// among them. shards must cover the key space in order. A transaction is committed if any of the
// following is true:
//   - A replica has its commit record.
//   - It is in ledger, the members' lists of applied commits, which are complete above dropped.
//   - It uses a parallel commit, and all participating shards have prepared their writes.
func auditTxns(shards []*shardTxns, ledger []crossshard.Commit, dropped int64) (map[string]crossshard.Commit, crossshard.Findings) {
	all := make(crossshard.Survivors, len(shards))
	for i, s := range shards {
		all[i] = crossshard.Remains{Start: s.start, Revision: s.revision, Prepared: map[string]bool{}, Horizon: dropped, Partners: s.Partners}
		for id := range s.Prepared {
			all[i].Prepared[id] = true
		}
	}
	commits := map[string]crossshard.Commit{}
	for _, s := range shards {
		for id, r := range s.Records {
			if r.Revision != 0 {
				commits[id] = crossshard.Commit{Record: r}
			}
		}
		for id, p := range s.Prepared {
			if c := crossshard.CommitOf(p, p.Staged.GetLastRevision()); p.Staged != nil && all.Staged(c) {
				commits[id] = c
			}
		}
	}
	for _, c := range ledger {
		commits[string(c.Record.Txn)] = c
	}
	return commits, all.Audit(commits)
}

// lacksUnknownCommit reports whether a shard's record of its partners proves that another shard
// lacks a commit that is not in known, as after a restart. It considers only the revisions above
// after and up to upto.
func lacksUnknownCommit(shards []*shardTxns, known map[string]crossshard.Commit, after, upto int64) bool {
	all := make(crossshard.Survivors, len(shards))
	for i, s := range shards {
		all[i] = crossshard.Remains{Start: s.start, Revision: s.revision}
	}
	audited := map[int64]bool{}
	for _, c := range known {
		audited[c.Record.Revision] = true
	}
	return slices.ContainsFunc(shards, func(s *shardTxns) bool {
		return slices.ContainsFunc(s.Partners.GetPartners(), func(p *kvdpb.TxnPartner) bool {
			return p.Last > max(after, all.Of(p.Key).Revision) && p.Last <= upto && !audited[p.Last]
		})
	})
}

// pending returns those of the commits that the shard has prepared, but has not applied yet.
func (s *shardTxns) pending(commits map[string]crossshard.Commit) (committed []*kvdpb.TxnDecision) {
	for id, p := range s.Prepared {
		if c, ok := commits[id]; ok {
			committed = append(committed, &kvdpb.TxnDecision{Txn: p.Txn, Revision: c.Record.Revision})
		}
	}
	return committed
}

// pendingPart holds the writes that one shard has prepared for a cross-shard transaction. The
// transaction is committed, but the shard has not applied the commit yet.
type pendingPart struct {
	prepared *kvdpb.Prepared
	// revision is the last revision that the committed transaction uses.
	revision int64
}

func (p pendingPart) txns() ([]command.Txn, error) {
	if staged := p.prepared.GetStaged().GetBatch(); len(staged) > 0 {
		var b command.Batch
		if err := b.Decode(staged); err != nil {
			return nil, fmt.Errorf("decode staged writes: %w", err)
		}
		return b.Txns, nil
	}
	effects, subs := shardstate.EffectsOf(p.prepared.GetEffects())
	return []command.Txn{{Revision: p.revision, Effects: effects, Subs: subs}}, nil
}

// pendingVersions returns the key versions that the given prepared transactions would write to the
// store snapshot sn, up to the revision "upto". The result is sorted like mvcc.Snapshot.Versions.
// Each result is newer than every version of its key in sn, because a prepared transaction blocks
// other writes to its keys with latches.
func pendingVersions(sn *mvcc.Snapshot, parts []pendingPart, upto int64) (all []mvcc.Version, _ error) {
	for _, p := range parts {
		txns, err := p.txns()
		if err != nil {
			return nil, err
		}
		for i := 0; i < len(txns) && txns[i].Revision <= upto; i++ {
			if all, err = appendVersions(all, sn, &txns[i]); err != nil {
				return nil, err
			}
		}
	}
	slices.SortFunc(all, func(a, b mvcc.Version) int {
		return cmp.Or(bytes.Compare(a.Key, b.Key), cmp.Compare(b.Revision, a.Revision), cmp.Compare(b.Sub, a.Sub))
	})
	return all, nil
}

func appendVersions(dst []mvcc.Version, sn *mvcc.Snapshot, t *command.Txn) (_ []mvcc.Version, err error) {
	for i := range t.Effects {
		effects, sub := t.Effects[i:i+1], int64(i)
		if t.Subs != nil {
			sub = t.Subs[i]
		}
		if t.Effects[i].Bulk != nil {
			if effects, _, err = sn.Expand(nil, &t.Effects[i]); err != nil {
				return nil, fmt.Errorf("read the keys that revision %d deletes: %w", t.Revision, err)
			}
		}
		for n, e := range effects {
			v := mvcc.Version{Key: e.Key, Revision: t.Revision, Sub: sub + int64(n), Tombstone: e.Tombstone}
			if !e.Tombstone {
				v.Value, v.Create, v.Version, v.Lease = e.Value, cmp.Or(e.Create, t.Revision), e.Version, e.Lease
			}
			dst = append(dst, v)
		}
	}
	return dst, nil
}
