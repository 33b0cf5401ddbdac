package shardstate

import (
	"cmp"
	"fmt"
	"maps"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
)

// Foresee applies a logged command to s without a store, and reports whether it was an accepted
// step of a split or merge. It tracks everything but the keys and the leases, which is enough to
// accept and reject the same commands as a replica.
func (s *State) Foresee(cmd []byte) (reshapes bool, err error) {
	if command.IsBatch(cmd) {
		var b command.Batch
		if err := b.Decode(cmd); err != nil || s.CheckWrites(&b) != Accepted {
			return false, err
		}
		for _, t := range b.Txns {
			if t.Record == nil {
				continue
			}
			r := &kvdpb.TxnRecord{}
			if err := proto.Unmarshal(t.Record, r); err != nil {
				return false, fmt.Errorf("decode transaction record: %w", err)
			}
			s.Txns.Records[string(r.Txn)] = r
		}
		s.ApplyWrites(&b)
		return false, nil
	}
	c := &kvdpb.ShardCommand{}
	if err := proto.Unmarshal(cmd, c); err != nil {
		return false, fmt.Errorf("decode command: %w", err)
	}
	d := c.GetInit().GetDescriptor_()
	if s.Check(c) != Accepted || s.Desc == nil && (d.GetParent() != 0 || d.GetRestored()) { // the initial data is not in the log
		return false, nil
	}
	x := c.GetTransactions()
	if x == nil {
		pending, frozen, absorbing := s.Pending, s.Frozen, s.Absorbing
		if c.GetSplitDone() != nil {
			maps.DeleteFunc(s.Txns.Records, func(_ string, r *kvdpb.TxnRecord) bool { return SpanOf(pending).Contains(r.Anchor) })
		}
		if c.GetAbsorb() != nil {
			s.AbsorbPartners()
		}
		s.Apply(c)
		return pending != s.Pending || frozen != s.Frozen || absorbing != s.Absorbing, nil
	}
	s.foreseeTransactions(x)
	return false, nil
}

func (s *State) foreseeTransactions(x *kvdpb.ShardTransactions) {
	for _, p := range x.Prepares {
		s.Txns.Prepared[string(p.Txn)] = p
	}
	for _, d := range x.Decisions {
		p := s.Txns.Prepared[string(d.Txn)]
		delete(s.Txns.Prepared, string(d.Txn))
		if p == nil || d.Revision == 0 {
			continue
		}
		s.LastRevision = d.Revision
		if p.Staged != nil {
			s.Txns.Records[string(d.Txn)] = &kvdpb.TxnRecord{Anchor: p.Anchor}
		}
	}
	for _, r := range x.Aborts {
		s.Txns.Records[string(r.Txn)] = cmp.Or(s.Txns.Records[string(r.Txn)], r)
	}
	for _, id := range x.Forgets {
		if s.Span.Contains(s.Txns.Records[string(id)].GetAnchor()) {
			delete(s.Txns.Records, string(id))
		}
	}
	s.Ownership.ApplyWrite()
}

// Successor returns the initial local records of a new shard that takes over some or all keys of
// the shard in store, whose state is s. The new shard has no owner, and no split or merge in
// progress. Its last revision is at least atLeast.
func (s *State) Successor(store *mvcc.Store, d *kvdpb.Descriptor, atLeast int64) (records map[string][]byte, revision int64, err error) {
	span, revision := SpanOf(d), s.LastRevision
	if s.Pending != nil && SpanOf(s.Pending).ContainsSpan(span) {
		revision = s.PendingRevision
	}
	revision = max(revision, atLeast)
	if records, err = RestoredRecords(d, revision); err != nil {
		return nil, 0, err
	}
	if err := cmp.Or(SeedLeases(records, store, span), s.SeedPartners(store, 0, records)); err != nil {
		return nil, 0, err
	}
	if err := SeedRecords(store, span, records); err != nil || !span.Equal(s.Span) {
		return records, revision, err // an undecided part may write anywhere in the old span
	}
	for p := range maps.Values(s.Txns.Prepared) {
		if records[string(PreparedName(p.Txn))], err = proto.Marshal(p); err != nil {
			return nil, 0, err
		}
	}
	return records, revision, nil
}
