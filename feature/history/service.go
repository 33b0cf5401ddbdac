package history

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	defaultVersions = 100
	maxVersions     = 1000
)

type server struct {
	kvdpb.UnimplementedHistoryServer
	store Reader
	admit *admission.Control
}

var policies = feature.Policies{
	"Reach Resolve": {Permission: feature.AnyUser, Cost: feature.Essential},
	"Range":         {Permission: feature.Unchecked, Cost: feature.ByHandler, Memory: feature.HoldsChunks},
	"Versions":      {Permission: feature.Unchecked, Cost: feature.ByHandler, Memory: feature.HoldsList},
}

// NewService returns the feature that serves the History gRPC service.
func NewService(store Reader, admit *admission.Control) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.History_ServiceDesc, &server{store: store, admit: admit}, policies)}
}

// Reach implements kvdpb.HistoryServer.
func (s *server) Reach(ctx context.Context, _ *kvdpb.HistoryReachRequest) (*kvdpb.HistoryReachResponse, error) {
	return s.store.Reach(s.admit.ForHistory(ctx))
}

// Resolve implements kvdpb.HistoryServer.
func (s *server) Resolve(ctx context.Context, req *kvdpb.HistoryResolveRequest) (*kvdpb.HistoryResolveResponse, error) {
	if req.GetRevision() <= 0 && req.GetUnixMillis() <= 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: specify a revision or a time")
	}
	return s.store.Resolve(ctx, req)
}

// Range implements kvdpb.HistoryServer.
func (s *server) Range(req *kvdpb.HistoryRangeRequest, stream grpc.ServerStreamingServer[kvdpb.HistoryRangeResponse]) error {
	read := &pb.RangeRequest{
		Key: req.Key, RangeEnd: req.RangeEnd, Limit: req.Limit, Revision: req.Revision, KeysOnly: req.KeysOnly, CountOnly: req.CountOnly,
		SortOrder: pb.RangeRequest_SortOrder(req.SortOrder), SortTarget: pb.RangeRequest_SortTarget(req.SortTarget),
		MinModRevision: req.MinModRevision, MaxModRevision: req.MaxModRevision,
		MinCreateRevision: req.MinCreateRevision, MaxCreateRevision: req.MaxCreateRevision,
	}
	if err := check.Range(read); err != nil {
		return err
	}
	if read.Revision < 0 || read.Limit < 0 {
		return status.Error(codes.InvalidArgument, "kvd: revision and limit must not be negative")
	}
	pastRange := func(ctx context.Context, req *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
		return s.store.PastRange(s.admit.ForHistory(ctx), req, send)
	}
	return s.admit.StreamKV(stream.Context(), read, pastRange, func(m *pb.RangeResponse) error {
		return stream.Send(&kvdpb.HistoryRangeResponse{
			Revision: m.GetHeader().GetRevision(), Kvs: historyKeys(m.Kvs), More: m.More, Count: m.Count,
		})
	})
}

func historyKeys(kvs []*mvccpb.KeyValue) []*kvdpb.HistoryKey {
	all, backing := make([]*kvdpb.HistoryKey, len(kvs)), make([]kvdpb.HistoryKey, len(kvs))
	for i, kv := range kvs {
		k := &backing[i]
		k.Key, k.Value, k.Lease = kv.Key, kv.Value, kv.Lease
		k.CreateRevision, k.ModRevision, k.Version = kv.CreateRevision, kv.ModRevision, kv.Version
		all[i] = k
	}
	return all
}

// Versions implements kvdpb.HistoryServer.
func (s *server) Versions(ctx context.Context, req *kvdpb.HistoryVersionsRequest) (resp *kvdpb.HistoryVersionsResponse, err error) {
	switch {
	case len(req.Key) == 0:
		return nil, rpctypes.ErrGRPCEmptyKey
	case req.Before < 0:
		return nil, status.Errorf(codes.InvalidArgument, "kvd: invalid revision %d: it must not be negative", req.Before)
	}
	if err := admission.Bound(&req.Limit, "versions", defaultVersions, maxVersions); err != nil {
		return nil, err
	}
	req.ProtoReflect().SetUnknown(nil) // drop unknown fields, because the request is forwarded to the owner
	read := &pb.RangeRequest{Key: req.Key}
	err = s.admit.RunKV(ctx, read, func(ctx context.Context) error {
		bill, err := s.admit.Limit(ctx, read, 0, limit.QueueTimeout)
		if err != nil {
			return err
		}
		if resp, err = s.store.Versions(s.admit.ForHistory(ctx), req); err == nil {
			admission.ChargeResponse(bill, resp)
		}
		return err
	})
	return resp, err
}
