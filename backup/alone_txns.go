package backup

import (
	"bytes"
	"math"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/internal/crossshard"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// shardTxns is the state of the cross-shard transactions in one pinned replica.
type shardTxns struct {
	shardstate.TxnTable
	start []byte
	// revision is the last one applied, even if it only read this shard. A shard applies revisions
	// in order.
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

// localTxns decides cross-shard transactions from this member's replicas alone.
type localTxns struct {
	// shards are in key order and cover the key space.
	shards []*shardTxns
	// commits holds the transactions that are known to be committed, by ID.
	commits map[string]crossshard.Commit
}

// decideTxns finds the committed transactions: those that a replica has applied, as a record or
// the ledger shows, and the commit groups whose parts are all staged.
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

// pending returns a shard's parts that are committed but not yet applied.
func (x *localTxns) pending(s *shardTxns) (parts []pendingPart) {
	for id, p := range s.Prepared {
		if c, ok := x.commits[id]; ok {
			parts = append(parts, pendingPart{p, c.Record.Revision})
		}
	}
	return parts
}

// completeUpTo returns the revision before the first commit whose part is missing from a replica,
// or math.MaxInt64 if no part is missing. Every replica has all writes up to revision resolved, and
// the ledger lists all commits above revision dropped.
func (x *localTxns) completeUpTo(resolved, dropped int64) int64 {
	limit := int64(math.MaxInt64)
	for id, c := range x.commits {
		for _, key := range c.Keys() {
			s := x.shardOf(key)
			switch applied := max(s.revision, resolved, 1); {
			case applied >= c.Record.Revision || s.Prepared[id] != nil:
			case applied < dropped:
				// The replica may lack earlier commits too.
				limit = min(limit, applied)
			default:
				limit = min(limit, max(applied, c.First-1))
			}
		}
	}
	return limit
}

// checkedUpTo returns the revision after which a replica may lack a commit that the ledger does not
// list, or math.MaxInt64 if there is none.
func (x *localTxns) checkedUpTo(resolved, dropped int64) int64 {
	limit := int64(math.MaxInt64)
	for _, s := range x.shards {
		if applied := max(s.revision, resolved, 1); applied < dropped {
			limit = min(limit, applied)
		}
	}
	return limit
}
