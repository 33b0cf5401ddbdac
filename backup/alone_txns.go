package backup

import (
	"bytes"
	"math"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// shardTxns holds the state of the cross-shard transactions in one replica, as of the time when the
// replica was pinned for the snapshot.
type shardTxns struct {
	shardstate.TxnTable
	start []byte
	// revision is the last revision that the replica has applied, including transactions that only
	// read from this shard. A shard applies revisions in order.
	revision int64
}

func loadTxns(pin *shard.Pinned) (*shardTxns, error) {
	sn := pin.NewSnapshot()
	defer sn.Close()
	progress, err := sn.GetLocal(shardstate.ProgressRecord)
	if err != nil {
		return nil, err
	}
	var state shardstate.State
	if err := state.Load(nil, progress); err != nil {
		return nil, err
	}
	s := &shardTxns{start: pin.Span().Start, revision: max(state.LastRevision, pin.LastRevision())}
	return s, s.Load(sn)
}

// localTxns determines which cross-shard transactions are committed, using only this member's
// replicas.
type localTxns struct {
	// shards are in key order and cover the key space.
	shards []*shardTxns
	// commits holds the transactions that are known to be committed, by ID.
	commits map[string]crossshard.Commit
}

// decideTxns finds the cross-shard transactions that are known to be committed. A transaction is
// committed if any of the following is true:
//   - A replica has its commit record.
//   - It is in ledger, the member's list of applied commits.
//   - It uses a parallel commit, and all participating shards have prepared their writes.
func decideTxns(shards []*shardTxns, ledger []crossshard.Commit) *localTxns {
	x := &localTxns{shards: shards, commits: map[string]crossshard.Commit{}}
	for _, s := range shards {
		for id, r := range s.Records {
			if r.Revision != 0 {
				x.commits[id] = crossshard.Commit{Record: r}
			}
		}
		for id, p := range s.Prepared {
			unstaged := func(part *kvdpb.KeySpan) bool { return x.shardOf(part.GetStart()).Prepared[id] == nil }
			if p.Staged != nil && !slices.ContainsFunc(p.Participants, unstaged) {
				x.commits[id] = crossshard.CommitOf(p, p.Staged.LastRevision)
			}
		}
	}
	for _, c := range ledger {
		x.commits[string(c.Record.Txn)] = c
	}
	return x
}

func (x *localTxns) shardOf(key []byte) *shardTxns {
	after := sort.Search(len(x.shards), func(i int) bool { return bytes.Compare(x.shards[i].start, key) > 0 })
	return x.shards[max(after-1, 0)]
}

// pending returns the writes that shard s has prepared for committed cross-shard transactions, but
// has not applied yet.
func (x *localTxns) pending(s *shardTxns) (parts []pendingPart) {
	for id, p := range s.Prepared {
		if c, ok := x.commits[id]; ok {
			parts = append(parts, pendingPart{p, c.Record.Revision})
		}
	}
	return parts
}

// completeUpTo returns the last revision before the first committed cross-shard transaction whose
// writes are missing from a local replica. It returns math.MaxInt64 if no writes are missing.
//
// The parameter "resolved" is a revision up to which every replica is known to have all writes. The
// parameter "dropped" is the revision up to which the member's list of commits (crossshard.Ledger)
// may lack entries.
func (x *localTxns) completeUpTo(resolved, dropped int64) int64 {
	limit := int64(math.MaxInt64)
	for id, c := range x.commits {
		for _, key := range c.Keys() {
			s := x.shardOf(key)
			switch applied := max(s.revision, resolved, 1); {
			case applied >= c.Record.Revision || s.Prepared[id] != nil:
			case applied < dropped:
				// This replica is so far behind that the member's list of recent commits may omit
				// transactions that the replica lacks. Trust only the revisions that the replica
				// has applied.
				limit = min(limit, applied)
			default:
				limit = min(limit, max(applied, c.First-1))
			}
		}
	}
	return limit
}

// checkedUpTo returns the last revision up to which incomplete cross-shard transactions can be
// detected in the local replicas. Detection relies on the member's list of recent commits
// (crossshard.Ledger), which may lack entries up to the revision "dropped". If any replica is below
// that revision, the result is the lowest revision of such a replica. Otherwise the result is
// math.MaxInt64.
func (x *localTxns) checkedUpTo(resolved, dropped int64) int64 {
	limit := int64(math.MaxInt64)
	for _, s := range x.shards {
		if applied := max(s.revision, resolved, 1); applied < dropped {
			limit = min(limit, applied)
		}
	}
	return limit
}
