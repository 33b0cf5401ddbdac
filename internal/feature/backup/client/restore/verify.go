package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// maxInspections limits the ranges that are hashed at once.
const maxInspections = 4

var errMismatch = errors.New("the restored data failed verification, so the cluster stays closed to clients")

// verify compares the shards with the backup's history, and with the source's own hash, if any.
func (j *job) verify(ctx context.Context, ranges []*keyRange, id *kvdpb.StandbyRestore, source *kvdpb.ArchiveHash) error {
	compare := func(what string, from, to int64, want uint32) error {
		j.progress.enter(verifying, int64(len(ranges)))
		var sum atomic.Uint32
		err := j.inspect(ctx, ranges, &kvdpb.HistoryHash{From: from, To: to}, func(_ *keyRange, s *kvdpb.RestoreRangeStatus) {
			sum.Add(s.Hash)
			j.progress.done.Add(1)
		})
		if err != nil {
			return err
		}
		if cmp.Or(sum.Load(), router.EmptySum) != cmp.Or(want, router.EmptySum) {
			return fmt.Errorf("%w: %s at revision %d is %d, but the cluster has %d. Run `backup verify`, and start over with empty members",
				errMismatch, what, to, want, sum.Load())
		}
		j.Say("Verified: the cluster matches %s at revision %d.", what, to)
		return nil
	}
	if err := compare("the hash of the backup's keys and history", id.Compacted, id.Revision, id.Hash); err != nil || source == nil {
		return err
	}
	return compare("the hash that the source recorded", source.Revision, source.Revision, source.Sum)
}

// inspect queries all ranges, and calls use concurrently with the responses.
func (j *job) inspect(ctx context.Context, ranges []*keyRange, hash *kvdpb.HistoryHash, use func(*keyRange, *kvdpb.RestoreRangeStatus)) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxInspections)
	for _, r := range ranges {
		group.Go(func() error {
			return j.retry(ctx, func() error {
				resp, err := j.admin.Inspect(ctx, &kvdpb.RestoreInspectRequest{Session: j.session.Load(), Range: r.keys, Hash: hash})
				if err == nil {
					use(r, resp)
				}
				return err
			})
		})
	}
	return group.Wait()
}
