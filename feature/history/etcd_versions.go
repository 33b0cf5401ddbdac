package history

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ErrUnseen means that a key may have versions that neither the copy nor etcd shows.
var ErrUnseen = errors.New("the history in --from lacks revisions that the cluster no longer shows")

// Versions extends the copy's versions of a key with those that etcd has written since.
func (e *Etcd) Versions(ctx context.Context, copied Versions) Versions {
	return func(key []byte) iter.Seq2[Version, error] {
		return func(yield func(Version, error) bool) {
			later, err := e.laterVersions(ctx, key)
			if err != nil {
				yield(Version{}, err)
				return
			}
			for _, v := range slices.Backward(later) {
				if !yield(v, nil) {
					return
				}
			}
			for v, err := range copied(key) {
				if (err != nil || v.Revision <= e.Copy.Newest) && !yield(v, err) {
					return
				}
			}
		}
	}
}

// laterVersions returns a key's versions after the end of the copy, oldest first.
func (e *Etcd) laterVersions(ctx context.Context, key []byte) ([]Version, error) {
	now, err := e.Txn(ctx, &pb.TxnRequest{})
	if err != nil || now.Header.Revision <= e.Copy.Newest {
		return nil, err
	}
	// Old releases do not report the progress of a watch reliably. There, only the events of other
	// keys show that the key has no more.
	for _, watched := range [][]byte{key, nil} {
		later, err := e.watchVersions(ctx, key, watched, now.Header.Revision)
		_, compacted := errors.AsType[*source.CompactedError](err)
		if compacted || watched == nil && errors.Is(err, rpctypes.ErrPermissionDenied) {
			break
		}
		if !errors.Is(err, errStalled) {
			return later, err
		}
	}
	return nil, ErrUnseen
}

// stallTimeout is how long a watch of past revisions may make no progress.
const stallTimeout = 5 * time.Second

var errStalled = errors.New("the watch makes no progress")

// watchVersions collects a key's versions up to a revision from a watch of the key watched, or of
// all keys if that is nil.
func (e *Etcd) watchVersions(ctx context.Context, key, watched []byte, until int64) (later []Version, _ error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer stall.Stop()
	ctx, from, done := openSource(ctx, source.Config{Client: e.Client, Key: watched, Retained: true})
	defer done()
	// Start one revision early, because some releases discard the deletes of a compaction revision.
	complete := errors.New("complete")
	err := from.Follow(ctx, max(e.Copy.Newest-1, 0), func(_ context.Context, b *source.Batch) error {
		for _, r := range b.Revisions {
			stall.Reset(stallTimeout)
			for _, event := range r.Events {
				if r.Number > e.Copy.Newest && bytes.Equal(event.Kv.Key, key) {
					v := &kvdpb.HistoryVersion{Moment: &kvdpb.HistoryMoment{Revision: r.Number}, Deleted: event.Type == mvccpb.DELETE, Value: event.Kv.Value}
					later = append(later, VersionOf(key, v))
				}
			}
		}
		if b.Reached >= until {
			return complete
		}
		return nil
	})
	if errors.Is(err, complete) {
		return later, nil
	}
	return nil, cmp.Or(context.Cause(ctx), err)
}
