package history

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxTries limits how often the write of one batch of keys is retried without making progress.
const maxTries = 5

// part writes a batch of keys in one revision. If some of the keys have changed since
// Request.Until, it skips them and retries with the rest.
//
// It also retries after a lost response. If the first attempt was applied, the retry's compares
// fail, and the keys are then found to have the desired values already.
func (w *writer) part(ctx context.Context, part []*Difference) error {
	lost := false
	for try := 0; len(part) > 0; try++ {
		before := len(part)
		resp, err := w.store.Txn(ctx, request(part))
		switch {
		case err == nil && resp.Succeeded:
			return w.wrote(resp.Header.Revision, resp.Header.Revision, counted(part))
		case err == nil:
			if part, err = w.unchanged(ctx, part, lost); err != nil {
				return err
			}
			if try >= maxTries && len(part) == before {
				// The compares keep failing although the keys look unchanged, so another client
				// keeps creating and deleting these keys. Skip them.
				return w.leave(part, leftSince)
			}
		case errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) && try < maxTries:
			if part, err = w.attachable(ctx, part); err != nil {
				return err
			}
		case ctx.Err() == nil && isTransient(err) && try < maxTries:
			lost = true
			if part, err = w.notDeletedSince(ctx, part); err != nil {
				return fmt.Errorf("the outcome of a write is unknown: %w", err)
			}
		default:
			return err
		}
		if len(part) < before {
			try = 0
		}
	}
	return nil
}

// notDeletedSince filters a batch of keys before its write is retried after a lost response. It
// drops the keys that the undo would recreate but that another client has deleted after the
// revision Request.Until.
//
// This prevents the following race:
//  1. The first attempt recreates a key, but its response is lost.
//  2. Another client deletes the key.
//  3. The retry finds the key missing as expected, recreates it, and so reverts that deletion.
func (w *writer) notDeletedSince(ctx context.Context, part []*Difference) (rest []*Difference, err error) {
	var deleted []*Difference
	for _, d := range part {
		var v *kvdpb.HistoryVersion
		for try := 0; d.Now == nil; try++ {
			if v, err = w.store.LastVersion(ctx, d.Key, 0); err == nil {
				break
			}
			if ctx.Err() != nil || !isTransient(err) || try == maxTries {
				return nil, err
			}
		}
		// Ignore deletions by the undo itself. The undo deletes a Kubernetes object before it
		// restores an older object with the same key and a different UID.
		if v.GetDeleted() && v.Moment.GetRevision() > w.req.Until && v.Writer.GetCause() != kvdpb.HistoryWriter_UNDO {
			deleted = append(deleted, d)
		} else {
			rest = append(rest, d)
		}
	}
	return rest, w.leave(deleted, leftSince)
}

// isTransient reports whether an error is temporary, so that a retry may succeed. After such an
// error, the transaction may or may not have been applied.
func isTransient(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded || errors.Is(err, context.DeadlineExceeded)
}

// counted returns how many keys of a batch count toward the reported progress. Intermediate writes
// (Difference.step) do not count.
func counted(part []*Difference) (keys int) {
	for _, d := range part {
		if !d.step {
			keys++
		}
	}
	return keys
}

// request builds the transaction that writes a batch of keys, provided that none of the keys has
// changed since Request.Until.
func request(part []*Difference) *pb.TxnRequest {
	req := &pb.TxnRequest{Compare: make([]*pb.Compare, len(part)), Success: make([]*pb.RequestOp, len(part))}
	for i, d := range part {
		// The revision of a key that does not exist is zero.
		req.Compare[i] = &pb.Compare{
			Key: d.Key, Target: pb.Compare_MOD, Result: pb.Compare_EQUAL,
			TargetUnion: &pb.Compare_ModRevision{ModRevision: d.Now.GetModRevision()},
		}
		if d.Then == nil {
			req.Success[i] = &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: d.Key}}}
			continue
		}
		put := &pb.PutRequest{Key: d.Key, Value: d.Then.Value, Lease: d.Lease}
		req.Success[i] = &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
	}
	return req
}

// attachable handles the keys whose leases have expired since the undo compared the states, and
// returns the keys that can still be written. It skips a key with an expired lease or, with
// Request.WithoutLease, restores the key without a lease.
func (w *writer) attachable(ctx context.Context, part []*Difference) (rest []*Difference, err error) {
	leases, err := w.store.Leases(ctx)
	if err != nil {
		return nil, err
	}
	var ended []*Difference
	for _, d := range part {
		_, lives := leases[d.Lease]
		switch {
		case d.Lease == 0 || lives:
		case w.req.WithoutLease:
			d.Lease = 0
		default:
			ended = append(ended, d)
			continue
		}
		rest = append(rest, d)
	}
	return rest, w.leave(ended, leftLease)
}
