package api

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/request/reqctx"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/watch"
)

// historyRouter is a Router that knows the oldest retained revision.
//
// Without it, a watch below the compaction revision fails as compacted.
type historyRouter interface {
	Oldest(ctx context.Context) (int64, ownership.Grant, error)
}

var _ historyRouter = (*router.Router)(nil)

// start creates a watch that has passed its permission check. If the client asks for it (see
// reqctx.RequestRetained), the watch may start below the compaction revision, in the history that
// replicas still retain. That needs the root role.
func (s *watchServer) start(ctx context.Context, stream *watch.Stream, req *pb.WatchCreateRequest) error {
	history, ok := s.router.(historyRouter)
	if !ok || req.StartRevision <= 0 || !reqctx.RetainedRequested(ctx) {
		return stream.Create(ctx, req)
	}
	oldest, _, err := history.Oldest(s.admission.ForHistory(ctx))
	if err != nil {
		return err
	}
	return stream.CreatePast(ctx, req, oldest)
}
