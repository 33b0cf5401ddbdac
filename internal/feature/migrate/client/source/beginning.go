package source

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/internal/retry"
)

// errSilentWatch means that a watch was canceled without a compaction revision.
var errSilentWatch = errors.New("the source did not report its oldest revision")

// Beginning returns the source's oldest readable revision: that of its last compaction, or 1.
func (s *Source) Beginning(ctx context.Context) (revision int64, err error) {
	err = s.retrier.Do(ctx, "reading the oldest revision", func(ctx context.Context) error {
		resp, err := s.kv().Range(ctx, &etcdserverpb.RangeRequest{Key: s.key, Revision: 1, CountOnly: true})
		switch {
		case err == nil:
			revision = 1
			return s.same(resp.Header)
		case !retry.Is(err, rpctypes.ErrGRPCCompacted):
			return err
		}
		revision, err = s.compacted(ctx)
		return err
	})
	return revision, err
}

// compacted returns the compaction revision. etcd reports it only when it cancels a watch that
// starts below it.
func (s *Source) compacted(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := etcdserverpb.NewWatchClient(s.cfg.Client.ActiveConnection()).Watch(ctx)
	if err != nil {
		return 0, err
	}
	if err := stream.Send(&etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{
		CreateRequest: &etcdserverpb.WatchCreateRequest{Key: s.key, StartRevision: 1},
	}}); err != nil {
		return 0, streamError(stream, err)
	}
	for {
		resp, err := stream.Recv()
		switch {
		case err != nil:
			return 0, err
		case resp.CompactRevision > 0:
			return resp.CompactRevision, nil
		case resp.Canceled:
			return 0, errSilentWatch
		}
	}
}
