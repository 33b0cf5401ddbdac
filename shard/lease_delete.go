package shard

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
)

// maxLocalKeys and maxLocalKeyBytes limit the number and total size of the keys that DeleteKeys
// deletes when a lease is revoked. If a lease has more keys, package lease deletes them instead.
const (
	maxLocalKeys     = 128
	maxLocalKeyBytes = 64 << 10
)

var (
	errTooManyKeys  = errors.New("the lease has too many keys for one small write")
	errLeaseChanged = errors.New("the lease or one of its keys has changed since the fence")
)

// DeleteKeys deletes the keys of a client lease that is being revoked, in one write. It implements
// a method of lessor.Records.
//
// It first stops puts from attaching more keys to the lease (tenure.fence). A later owner of the
// shard cannot attach keys either, so DeleteKeys need not check the read lease. The reason is that
// the lessor reports success only if the entry that marks the lease as revoked is applied in this
// epoch. Every later owner sees that entry.
func (s *leaseRecords) DeleteKeys(ctx context.Context, record *kvdpb.LeaseRecord, current func() bool) (int64, error) {
	t := s.t
	// An unconfirmed write would hold up the group commit for a round of votes.
	confirmedIn := t.cfg.Sequencer.AwaitVotes(ctx)
	if err := t.fence(ctx, record.Id); err != nil {
		return 0, err
	}
	txn, err := t.planDeletion(record)
	switch {
	case err != nil:
		return 0, err
	case !current():
		// The lease has changed meanwhile. Do not delete the keys, because they may belong to a
		// newer lease with the same ID.
		return 0, errLeaseChanged
	case len(txn.Success) == 0:
		return 0, nil
	}
	by := writers.Writer{Cause: kvdpb.HistoryWriter_LEASE_ENDED}
	if len(record.Revoker) > 0 {
		by = writers.Decode(record.Revoker)
	}
	var reply *Reply
	done := make(chan error, 1)
	t.doWrite(&Request{Ctx: ctx, Txn: txn, Auth: ownership.AuthExempt, Writer: by, ConfirmedIn: confirmedIn, Done: func(r *Reply, err error) {
		reply = r
		done <- err
	}})
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return 0, err
	}
	if !reply.Txn.Succeeded {
		return 0, errLeaseChanged
	}
	return reply.Revision, nil
}

// planDeletion returns a transaction that deletes the keys that are currently attached to a lease.
// The transaction's compares fail if any of these keys is written in the meantime.
func (t *tenure) planDeletion(record *kvdpb.LeaseRecord) (*pb.TxnRequest, error) {
	spans := make([]keyspace.Span, len(record.Spans))
	for i, s := range record.Spans {
		spans[i] = keyspace.Span{Start: s.Start, End: s.End}
	}
	sn := t.store().NewSnapshot()
	defer sn.Close()
	txn, size, tooMany := &pb.TxnRequest{}, 0, false
	unchanged := &pb.Compare_ModRevision{ModRevision: sn.LastRevision() + 1}
	err := sn.Leased(record.Id, latch.Hull(spans), func(encoded []byte) bool {
		size += len(encoded)
		if tooMany = len(txn.Success) == maxLocalKeys || size > maxLocalKeyBytes; tooMany {
			return false
		}
		key, _ := keyspace.UserKey(bytes.Clone(encoded))
		txn.Compare = append(txn.Compare, &pb.Compare{Key: key, Result: pb.Compare_LESS, Target: pb.Compare_MOD, TargetUnion: unchanged})
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{
			RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}})
		return true
	})
	switch {
	case err != nil:
		return nil, fmt.Errorf("keys of lease %x: %w", record.Id, t.ReadError(err))
	case tooMany:
		return nil, errTooManyKeys
	}
	// Check that this owner still serves the spans. When the ownership ends or the shard splits,
	// the latches of puts in flight are released although those puts may still apply. The list of
	// keys could then be incomplete.
	return txn, t.Serveable(spans)
}
