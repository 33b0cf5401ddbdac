package router

import (
	"bytes"
	"context"
	"errors"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/router/wire"
)

// Register registers the gRPC services that other members' routers call on the peer port.
func (r *Router) Register(s grpc.ServiceRegistrar) {
	kvdpb.RegisterShardsServer(s, r.reads.copies)
	kvdpb.RegisterLeasesServer(s, &leaseServer{replicas: r.cfg.Replicas})
	kvdpb.RegisterOwnersServer(s, r.announcer)
	histories := &standbyServer{replicas: r.cfg.Replicas}
	kvdpb.RegisterHistoriesServer(s, histories)
	kvdpb.RegisterLargeHistoriesServer(s, &largeStandbyServer{whole: histories})
}

// copies reads from this member's replicas, both for this member's own clients and for other
// members. It implements kvdpb.ShardsServer.
type copies struct {
	kvdpb.UnimplementedShardsServer
	cfg *Config
}

// serveCopy reads a local replica for another member. If the replica is missing or stale it returns
// Aborted, which makes that member retry.
func serveCopy[T any](c *copies, shard uint64, read func(Replica) (T, error)) (none T, err error) {
	rep, ok := c.cfg.Replicas.Replica(shard)
	if !ok {
		return none, status.Error(codes.Aborted, link.ErrNoReplica.Error())
	}
	answer, err := read(rep)
	if errors.Is(err, ErrStaleView) {
		return none, status.Error(codes.Aborted, err.Error())
	}
	return answer, clientError(err)
}

// unreadable wraps a read error in ErrStaleView if another replica can serve the read instead. That
// is the case if the local replica was closed during the read, or if it is corrupt and has been
// excluded from serving reads (Config.Quarantined).
func (c *copies) unreadable(shard uint64, err error) error {
	if errors.Is(err, mvcc.ErrClosed) || (errors.Is(err, mvcc.ErrCorrupt) && c.cfg.Quarantined(shard)) {
		return errors.Join(ErrStaleView, err)
	}
	return err
}

// Scan implements kvdpb.ShardsServer.
func (c *copies) Scan(req *kvdpb.ScanRequest, stream grpc.ServerStreamingServer[kvdpb.ScanChunk]) error {
	span := keyspace.Span{Start: req.Start, End: req.End}
	if span.Empty() || !keyspace.Users().ContainsSpan(span) || req.Revision <= 0 || req.Limit < 0 {
		return status.Error(codes.InvalidArgument, "kvd: scan of no span of user keys at a revision")
	}
	spec := scanSpec{
		shard: req.Shard, span: span, at: req.Revision, generation: req.Generation, applied: req.Applied,
		limit: req.Limit, keysOnly: req.KeysOnly, desc: req.Descending,
	}
	_, err := serveCopy(c, req.Shard, func(rep Replica) (any, error) {
		return nil, sendChunks(&localChunks{copies: c, rep: rep, spec: spec}, stream)
	})
	return err
}

func sendChunks(src chunks, stream grpc.ServerStreamingServer[kvdpb.ScanChunk]) error {
	for {
		kvs, err := src.next(stream.Context())
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		m := &pb.RangeResponse{Kvs: kvs}
		size, _ := wire.SizeBody(m)
		body, _ := wire.AppendBody(make([]byte, 0, size), m)
		if err := stream.Send(&kvdpb.ScanChunk{Kvs: body}); err != nil {
			return err
		}
	}
}

// Hash implements kvdpb.ShardsServer.
func (c *copies) Hash(ctx context.Context, req *kvdpb.HashRequest) (*kvdpb.HashResponse, error) {
	if req.Revision <= 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: hash at no revision")
	}
	return serveCopy(c, req.Shard, func(rep Replica) (*kvdpb.HashResponse, error) { return c.readHash(ctx, rep, req) })
}

// Describe implements kvdpb.ShardsServer.
func (c *copies) Describe(_ context.Context, req *kvdpb.DescribeRequest) (*kvdpb.DescribeResponse, error) {
	if len(req.Shards) > link.MaxResolve {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: %d shards in one question", len(req.Shards))
	}
	resp := &kvdpb.DescribeResponse{NoRoom: c.cfg.NoCapacity()}
	for _, id := range req.Shards {
		if rep, ok := c.cfg.Replicas.Replica(id); ok {
			resp.Replicas = append(resp.Replicas, report(rep, req.Brief))
		}
	}
	return resp, nil
}

// Split implements kvdpb.ShardsServer.
func (c *copies) Split(ctx context.Context, req *kvdpb.SplitRequest) (*kvdpb.SplitResponse, error) {
	if !keyspace.Valid(req.Key) || bytes.Equal(req.Key, keyspace.Min()) {
		return nil, status.Error(codes.InvalidArgument, "kvd: no key to split at")
	}
	left, right, err := c.cfg.Replicas.Split(ctx, req.Key)
	if err != nil {
		if judge(err) != final {
			return nil, status.Error(codes.Aborted, err.Error())
		}
		return nil, clientError(err)
	}
	return &kvdpb.SplitResponse{Left: left, Right: right}, nil
}

// CancelSplits implements kvdpb.ShardsServer.
func (c *copies) CancelSplits(_ context.Context, req *kvdpb.CancelSplitsRequest) (*kvdpb.CancelSplitsResponse, error) {
	return &kvdpb.CancelSplitsResponse{Keys: c.cfg.Replicas.CancelSplits(req.Shard)}, nil
}
