package router

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/shard/ownership"
)

// current gets the current revision from the sequencer, retrying until the request timeout, and
// checks the request's auth version against the response.
func (sc *shardClient) current(ctx context.Context) (ownership.Grant, error) {
	if g, ok := sc.cfg.Placement.TryCurrent(); ok {
		return g, sc.checked(ctx, g)
	}
	f := sc.takeFlight()
	defer sc.putFlight(f)
	for attempt := 0; ; attempt++ {
		wait, cancel := context.WithDeadline(ctx, f.began.Add(sc.cfg.RequestTimeout))
		g, err := sc.cfg.Placement.Current(wait)
		cancel()
		if err == nil {
			return g, sc.checked(ctx, g)
		}
		if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
			return g, errTimeout
		}
		if judge(err) == final {
			return g, err
		}
		if err := sc.pause(ctx, f, nil, attempt, err); err != nil {
			return g, err
		}
	}
}

// readAt gets the current revision from the sequencer, and returns the revision to read at: the
// requested revision, or the current revision if none was requested. It returns etcd's errors for a
// future or compacted revision.
func (sc *shardClient) readAt(ctx context.Context, revision int64) (at int64, g ownership.Grant, err error) {
	g, err = sc.current(ctx)
	switch {
	case err != nil:
		return 0, g, err
	case revision <= 0:
		return g.First, g, nil
	case revision > g.First:
		return 0, g, rpctypes.ErrGRPCFutureRev
	case revision < g.Reading.CompactRevision:
		return 0, g, rpctypes.ErrGRPCCompacted
	}
	return revision, g, nil
}

// checked returns ownership.ErrOldAuth if the request was authorized under an auth version other
// than the one in the sequencer's response.
func (sc *shardClient) checked(ctx context.Context, g ownership.Grant) error {
	if v := sc.auth(ctx); v != g.Reading.AuthVersion && v != ownership.AuthExempt {
		return ownership.ErrOldAuth
	}
	return nil
}
