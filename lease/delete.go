package lease

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// If a lease has more than maxNamedKeys keys, or more than maxNamedBytes bytes of keys, the
// transaction that deletes them names key ranges instead of listing each key. That is much cheaper
// per key, but takes more round trips, and makes writes to other keys in those ranges wait.
const (
	maxNamedKeys  = 128
	maxNamedBytes = 256 << 10
)

// fenced is the result of [Manager.fence]: the keys that are attached to a lease, after further
// attachments have been blocked.
type fenced struct {
	// keys holds all of the lease's encoded keys, in order. If there are too many to list, bySpan
	// is set and keys is nil.
	keys   [][]byte
	bySpan bool
	// spans are sorted, disjoint key ranges that together contain all of the lease's keys.
	spans []keyspace.Span
	// revision is the cluster's revision at some moment after all shards had stopped attaching new
	// keys to the lease.
	revision int64
}

// fence stops puts from attaching more keys to a lease that is marked as being revoked, and returns
// the keys that are already attached.
func (m *Manager) fence(ctx context.Context, info Info) (fenced, error) {
	var f fenced
	size := 0
	err := m.pages(ctx, info, true, func(page *kvdpb.LeaseAnswer) (restOfShard bool) {
		f.revision = max(f.revision, page.Revision)
		if len(page.Keys) == 0 {
			return false
		}
		f.keys = append(f.keys, page.Keys...)
		for _, key := range page.Keys {
			size += len(key)
		}
		span := keyspace.Span{Start: page.Keys[0], End: keyspace.Key(page.Keys[len(page.Keys)-1]).End}
		if f.bySpan || len(f.keys) > maxNamedKeys || size > maxNamedBytes {
			f.bySpan, f.keys = true, nil
			if page.More {
				span.End = page.End
			}
		}
		f.spans = append(f.spans, span)
		return !f.bySpan
	})
	f.keys, f.spans = sortedKeys(f.keys), disjoint(f.spans)
	return f, err
}

// disjoint sorts spans and merges those that overlap.
func disjoint(spans []keyspace.Span) (merged []keyspace.Span) {
	slices.SortFunc(spans, func(a, b keyspace.Span) int { return bytes.Compare(a.Start, b.Start) })
	for _, s := range spans {
		if last := len(merged) - 1; last < 0 || !merged[last].Overlaps(s) {
			merged = append(merged, s)
		} else if bytes.Compare(merged[last].End, s.End) < 0 {
			merged[last].End = s.End
		}
	}
	return merged
}

// deleteKeys deletes all keys of a lease that is marked as being revoked, in one revision. It
// returns that revision, or 0 if the lease has no keys.
//
// This member may stall for so long that another member ends the lease and a client grants the same
// ID again. The keys of that later lease must stay, so every deletion verifies that the original
// lease still exists.
func (m *Manager) deleteKeys(ctx context.Context, info Info) (revision int64, err error) {
	f, err := m.fence(ctx, info)
	if err != nil {
		return 0, fmt.Errorf("find attached keys: %w", err)
	}
	if len(f.spans) == 0 {
		return 0, nil
	}
	by := writers.Writer{Cause: kvdpb.HistoryWriter_LEASE_ENDED}
	if len(info.revoker) > 0 {
		by = writers.Decode(info.revoker)
	}
	if revision, err = m.deleteFenced(writers.As(ctx, by), info, f); err != nil {
		return 0, fmt.Errorf("delete attached keys: %w", err)
	}
	return revision, nil
}

func (m *Manager) deleteFenced(ctx context.Context, info Info, f fenced) (revision int64, err error) {
	ended := false
	sameLease := func(ctx context.Context) error {
		now, err := m.inspect(ctx, info.ID)
		if err == nil && now.nonce != info.nonce {
			err = errEnded
		}
		ended = errors.Is(err, errEnded)
		return err
	}
	defer func() {
		// If sameLease found that the lease has ended, return errEnded itself. The router has
		// converted that error into an error of the client API.
		if ended {
			err = errEnded
		}
	}()
	if f.bySpan {
		// The router calls sameLease while the spans are latched. If the original lease still
		// exists at that point, the attached keys belong to it and not to a later lease with the
		// same ID.
		return m.cfg.Router.DeleteLeased(ctx, info.ID, f.spans, sameLease)
	}
	// Make sure that the listed keys do not belong to a later lease with the same ID. First check
	// that the original lease still exists. If it does, a later lease can only get keys after
	// f.revision. The transaction then fails instead of deleting such keys, because it requires
	// that no listed key was written after f.revision.
	if err := sameLease(ctx); err != nil {
		return 0, err
	}
	deletes := deleteAttached(info.ID, f.keys)
	txn, err := m.cfg.Router.Txn(ctx, &pb.TxnRequest{Compare: unchangedSince(f.revision, f.keys), Success: deletes.Success})
	if err != nil || txn.Succeeded {
		return txn.GetHeader().GetRevision(), err
	}
	// The transaction's compares failed, because a key was written after the keys were listed.
	// Delete the keys without those compares. Instead, check that the original lease still exists
	// while the keys are latched. Retrying with compares could fail forever if a client keeps
	// writing a key, as with ignore_lease.
	return m.cfg.Router.TxnIf(ctx, deletes, sameLease)
}

// unchangedSince returns transaction compares that succeed if none of the encoded keys was put
// after the given revision.
func unchangedSince(revision int64, keys [][]byte) []*pb.Compare {
	compares := make([]*pb.Compare, 0, len(keys))
	for _, encoded := range keys {
		if key, ok := keyspace.UserKey(encoded); ok {
			compares = append(compares, &pb.Compare{
				Result: pb.Compare_LESS, Target: pb.Compare_MOD, Key: key, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision + 1},
			})
		}
	}
	return compares
}

// deleteAttached returns a transaction that deletes each of the encoded keys if the key is still
// attached to the lease id.
func deleteAttached(id int64, keys [][]byte) *pb.TxnRequest {
	txn := &pb.TxnRequest{Success: make([]*pb.RequestOp, 0, len(keys))}
	for _, encoded := range keys {
		key, ok := keyspace.UserKey(encoded)
		if !ok {
			continue
		}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
			Compare: []*pb.Compare{{
				Result: pb.Compare_EQUAL, Target: pb.Compare_LEASE, Key: key, TargetUnion: &pb.Compare_Lease{Lease: id},
			}},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}},
		}}})
	}
	return txn
}
