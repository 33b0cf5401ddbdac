package backup

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/shardstate"
)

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
