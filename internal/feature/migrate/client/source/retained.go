package source

import (
	"context"
	"errors"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"github.com/kvd-io/kvd/internal/feature/migrate/client/internal/retry"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// retainedPage reads a page of keys through kvd's History API. That API can read revisions that
// etcd's API already reports as compacted.
func (s *Source) retainedPage(ctx context.Context, req *kvdpb.HistoryRangeRequest) (*etcdserverpb.RangeResponse, error) {
	stream, err := kvdpb.NewHistoryClient(s.cfg.Client.ActiveConnection()).Range(ctx, req)
	page := &etcdserverpb.RangeResponse{}
	for err == nil {
		var part *kvdpb.HistoryRangeResponse
		if part, err = stream.Recv(); errors.Is(err, io.EOF) {
			return page, nil
		}
		page.More = part.GetMore()
		for _, kv := range part.GetKvs() {
			page.Kvs = append(page.Kvs, &mvccpb.KeyValue{
				Key: kv.Key, Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version, Lease: kv.Lease,
			})
		}
	}
	// A user without the root role cannot read compacted revisions.
	if code := retry.CodeOf(err); code == codes.Unimplemented || code == codes.PermissionDenied {
		return nil, rpctypes.ErrGRPCCompacted
	}
	return nil, err
}
