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

// Deleter deletes keys after a check that runs while they are latched. Package router provides one.
type Deleter interface {
	// TxnIf runs a transaction unless check fails, and returns its revision.
	TxnIf(ctx context.Context, req *pb.TxnRequest, check func(context.Context) error) (int64, error)
	// CanDeleteLeased reports whether the cluster's level allows DeleteLeased.
	CanDeleteLeased() bool
	// DeleteLeased deletes a lease's keys in sorted, disjoint spans, in one revision, unless check
	// fails.
	DeleteLeased(ctx context.Context, lease int64, spans []keyspace.Span, check func(context.Context) error) (int64, error)
}

// A lease with more keys than this, or more bytes of keys, is deleted by span instead of by name.
const (
	maxNamedKeys  = 1024
	maxNamedBytes = 256 << 10
)

// errKeysChanged means that a key was written between the fence and the deletion.
var errKeysChanged = errors.New("a key of the lease was written meanwhile")

// fenced describes the keys that fence found attached to a lease.
type fenced struct {
	// keys are all of the encoded keys, in order, unless bySpan is set.
	keys   [][]byte
	bySpan bool
	// spans contain all keys.
	spans []keyspace.Span
	// revision was current after the fence had passed every span.
	revision int64
}

// fence stops puts from attaching keys to a marked lease, and finds the keys that are attached.
func (m *Manager) fence(ctx context.Context, info Info) (fenced, error) {
	var f fenced
	size, canSpan := 0, m.cfg.Deleter != nil && m.cfg.Deleter.CanDeleteLeased()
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
		if f.bySpan = f.bySpan || (canSpan && (len(f.keys) > maxNamedKeys || size > maxNamedBytes)); f.bySpan {
			f.keys = nil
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

// deleteKeys deletes all keys of a marked lease in one revision and returns it, or 0 if there are
// none.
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
		// The Deleter turns errors into those of the client API.
		if ended {
			err = errEnded
		}
	}()
	if f.bySpan {
		// If the record exists while the spans are latched, their keys belong to this lease.
		return m.cfg.Deleter.DeleteLeased(ctx, info.ID, f.spans, sameLease)
	}
	// If the record exists after the fence, a later lease can only have keys written after the
	// fence.
	if err := sameLease(ctx); err != nil {
		return 0, err
	}
	deletes := deleteAttached(info.ID, f.keys)
	txn, err := m.cfg.Router.Txn(ctx, &pb.TxnRequest{Compare: unchangedSince(f.revision, f.keys), Success: deletes.Success})
	switch {
	case err != nil || txn.Succeeded:
		return txn.GetHeader().GetRevision(), err
	case m.cfg.Deleter == nil:
		return 0, errKeysChanged
	}
	// A key that keeps being written, as with ignore_lease, must not keep the lease from ending.
	return m.cfg.Deleter.TxnIf(ctx, deletes, sameLease)
}

// unchangedSince returns compares that hold if none of the encoded keys was put after a revision.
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

// deleteAttached returns the transaction that deletes those of the encoded keys that are still
// attached to a lease.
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
