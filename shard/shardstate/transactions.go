package shardstate

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// These are the name prefixes of the stored state of cross-shard transactions. The transaction ID
// follows the prefix. preparedPrefix is for transactions that are prepared but undecided.
// txnRecordPrefix is for the outcomes of transactions that this shard has decided (as their
// anchor).
var (
	preparedPrefix  = []byte("txn-prepared/")
	txnRecordPrefix = []byte("txn-record/")
)

// TxnTable is the replicated state of cross-shard transactions. It is a function of the log, and
// only the apply goroutine uses it.
type TxnTable struct {
	Prepared map[string]*kvdpb.Prepared
	Records  map[string]*kvdpb.TxnRecord
	// Partners records the shards with which this shard has committed (see package crossshard).
	Partners *kvdpb.TxnPartners
}

// PreparedName is the name under which a prepared transaction is stored.
func PreparedName(txn []byte) []byte {
	return append(append([]byte(nil), preparedPrefix...), txn...)
}

// TxnRecordName is the name under which a transaction's record is stored.
func TxnRecordName(txn []byte) []byte {
	return append(append([]byte(nil), txnRecordPrefix...), txn...)
}

// localScanner reads local records by prefix. *mvcc.Store implements it.
type localScanner interface {
	ScanLocal(prefix []byte, fn func(name, value []byte) error) error
}

// Load reads the prepared transactions and the records of transaction outcomes from the store.
func (x *TxnTable) Load(store localScanner) error {
	partners, err := loadPartners(store)
	if err != nil {
		return err
	}
	*x = TxnTable{Prepared: map[string]*kvdpb.Prepared{}, Records: map[string]*kvdpb.TxnRecord{}, Partners: partners}
	err = store.ScanLocal(preparedPrefix, func(name, value []byte) error {
		p := &kvdpb.Prepared{}
		if err := proto.Unmarshal(value, p); err != nil {
			return fmt.Errorf("decode prepared transaction: %w", err)
		}
		x.Prepared[string(p.GetTxn())] = p
		return nil
	})
	if err != nil {
		return err
	}
	return store.ScanLocal(txnRecordPrefix, func(name, value []byte) error {
		r := &kvdpb.TxnRecord{}
		if err := proto.Unmarshal(value, r); err != nil {
			return fmt.Errorf("decode transaction record: %w", err)
		}
		x.Records[string(r.GetTxn())] = r
		return nil
	})
}

// SeedRecords copies transaction records from the parent's store into the initial records of a
// split's child shard. It copies the records whose key (the field Anchor) is in span. The parent
// does not change these records after the Split entry. So all replicas get the same records, no
// matter when they create the child's store.
func SeedRecords(store localScanner, span keyspace.Span, into map[string][]byte) error {
	return store.ScanLocal(txnRecordPrefix, func(name, value []byte) error {
		r := &kvdpb.TxnRecord{}
		if err := proto.Unmarshal(value, r); err != nil {
			return fmt.Errorf("decode transaction record: %w", err)
		}
		if span.Contains(r.GetAnchor()) {
			into[string(name)] = append([]byte(nil), value...)
		}
		return nil
	})
}

// checkTransactions rejects steps that have the wrong epoch or sequence number, or keys outside the
// shard. A step of an unknown transaction is accepted, and ignored when it is applied.
func (s *State) checkTransactions(c *kvdpb.ShardTransactions) Rejection {
	if r := Rejection(s.Ownership.CheckWrite(c.GetEpoch(), c.GetSeq())); r != Accepted {
		return r
	}
	for _, p := range c.GetPrepares() {
		for _, sp := range p.GetSpans() {
			if !s.Span.ContainsSpan(keyspace.Span{Start: sp.GetStart(), End: sp.GetEnd()}) {
				return OutsideSpan
			}
		}
		for _, e := range p.GetEffects() {
			if !s.Span.Contains(e.GetKey()) || !s.Span.ContainsSpan(keyspace.Span{Start: e.GetKey(), End: e.GetBulk().GetEnd()}) {
				return OutsideSpan
			}
		}
	}
	for _, a := range c.GetAborts() {
		if !s.Span.Contains(a.GetAnchor()) {
			return OutsideSpan
		}
	}
	last := s.LastRevision
	for _, d := range c.GetDecisions() {
		p := s.Txns.Prepared[string(d.GetTxn())]
		if d.GetRevision() == 0 || p == nil {
			continue
		}
		if d.GetRevision() <= last || p.Staged != nil && p.Staged.FirstRevision <= last {
			return RevisionNotIncreasing
		}
		last = d.GetRevision()
	}
	return Accepted
}

// EffectOf converts a protobuf effect to an mvcc.Effect.
func EffectOf(e *kvdpb.KeyEffect) mvcc.Effect {
	var bulk *mvcc.BulkDelete
	if b := e.GetBulk(); b != nil {
		bulk = &mvcc.BulkDelete{End: b.GetEnd(), Count: b.GetCount(), Lease: b.GetLease()}
	}
	return mvcc.Effect{
		Key: e.GetKey(), Value: e.GetValue(), Create: e.GetCreate(), Version: e.GetVersion(),
		Lease: e.GetLease(), Detach: e.GetDetach(), Tombstone: e.GetTombstone(), Ended: EndedOf(e.GetEnded()), Bulk: bulk,
	}
}

// KeyEffect is the inverse of EffectOf, for an effect with the given sub-revision.
func KeyEffect(e *mvcc.Effect, sub int64) *kvdpb.KeyEffect {
	m := &kvdpb.KeyEffect{
		Key: e.Key, Value: e.Value, Create: e.Create, Version: e.Version, Lease: e.Lease, Detach: e.Detach,
		Tombstone: e.Tombstone, Sub: sub, Ended: EndedPut(e.Ended),
	}
	if e.Bulk != nil {
		m.Bulk = &kvdpb.BulkDelete{End: e.Bulk.End, Count: e.Bulk.Count, Lease: e.Bulk.Lease}
	}
	return m
}

// EndedOf converts a protobuf EndedPut to an mvcc.Put. An EndedPut describes a put whose key the
// same transaction deleted again. EndedOf returns nil if p is nil.
func EndedOf(p *kvdpb.EndedPut) *mvcc.Put {
	if p == nil {
		return nil
	}
	return &mvcc.Put{Sub: p.GetSub(), Value: p.GetValue(), Create: p.GetCreate(), Version: p.GetVersion(), Lease: p.GetLease()}
}

// EndedPut converts a put whose key the same transaction deleted again to its protobuf form. It is
// the inverse of [EndedOf].
func EndedPut(p *mvcc.Put) *kvdpb.EndedPut {
	if p == nil {
		return nil
	}
	return &kvdpb.EndedPut{Sub: p.Sub, Value: p.Value, Create: p.Create, Version: p.Version, Lease: p.Lease}
}

// EffectsOf decodes effects and their sub-revisions.
func EffectsOf(es []*kvdpb.KeyEffect) (effects []mvcc.Effect, subs []int64) {
	effects, subs = make([]mvcc.Effect, len(es)), make([]int64, len(es))
	for i, e := range es {
		effects[i], subs[i] = EffectOf(e), e.GetSub()
	}
	return effects, subs
}

// SpansOf decodes spans of keys.
func SpansOf(ss []*kvdpb.KeySpan) []keyspace.Span {
	spans := make([]keyspace.Span, len(ss))
	for i, s := range ss {
		spans[i] = keyspace.Span{Start: s.GetStart(), End: s.GetEnd()}
	}
	return spans
}

// settled reports whether the shard has no prepared transactions and no transaction records.
func (x *TxnTable) settled() bool { return len(x.Prepared) == 0 && len(x.Records) == 0 }

// overlapsPrepared reports whether a prepared, undecided transaction has keys in the child of a
// split. That should not happen, because the split's latch waits for such transactions.
func (s *State) overlapsPrepared(child *kvdpb.Descriptor) bool {
	right := SpanOf(child)
	for _, p := range s.Txns.Prepared {
		for _, span := range SpansOf(p.GetSpans()) {
			if span.Overlaps(right) {
				return true
			}
		}
	}
	return false
}
