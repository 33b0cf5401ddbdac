package api

import (
	"context"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/busy"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// keyBytes is how much of a key is told.
	keyBytes = 256
)

// describe tells of a slow request without its values.
func (l *slowLog) describe(ctx context.Context, c slowCall) *kvdpb.SlowRequest {
	s := &kvdpb.SlowRequest{
		Method: strings.TrimPrefix(c.method.full(), "/"+kvServiceName+"/"), Seconds: c.took.Seconds(),
		RequestBytes: int64(c.requestBytes), ResponseBytes: int64(c.responseBytes),
		Shard: c.by.shard, OwnerMemberId: c.by.member, Revision: c.by.revision,
	}
	s.Key, s.RangeEnd = cutKey(firstKey(c.req)), cutKey(rangeEnd(c.req))
	s.Client = busy.Remote(ctx)
	if l.user != nil {
		s.User = l.user(ctx)
	}
	if c.err != nil {
		s.Error = strings.ToValidUTF8(status.Convert(c.err).Message(), "�")
	}
	return s
}

// cutKey copies the beginning of a key: requests are not ours to keep.
func cutKey(key []byte) []byte { return append([]byte(nil), key[:min(len(key), keyBytes)]...) }

func rangeEnd(req proto.Message) []byte {
	switch m := req.(type) {
	case *pb.RangeRequest:
		return m.RangeEnd
	case *pb.DeleteRangeRequest:
		return m.RangeEnd
	}
	return nil
}

// user is who a request comes from; empty if nobody needs to say so.
func (g *permits) user(ctx context.Context) string {
	if g.off() {
		return ""
	}
	// Who it is matters to people who look, and no permission depends on it.
	name, _ := g.auth.CallerName(ctx, g.auth.Rules())
	return name
}

// Requests implements kvdpb.ShardAdminServer.
func (s *shardServer) Requests(ctx context.Context, req *kvdpb.RequestsRequest) (*kvdpb.RequestsResponse, error) {
	limit, err := listed(req.Limit)
	if err != nil {
		return nil, err
	}
	return s.cfg.Requests(ctx, &kvdpb.RequestsRequest{Limit: limit})
}

// Watches implements kvdpb.ShardAdminServer.
func (s *shardServer) Watches(ctx context.Context, req *kvdpb.WatchesRequest) (*kvdpb.WatchesResponse, error) {
	limit, err := listed(req.Limit)
	if err != nil {
		return nil, err
	}
	return s.cfg.Watches(ctx, &kvdpb.WatchesRequest{Limit: limit})
}

const (
	// keysAtATime is how many leases are asked for their keys at a time, and leaseKeys how many
	// keys of each are told.
	keysAtATime = 16
	leaseKeys   = 100
)

// Leases implements kvdpb.ShardAdminServer.
func (s *shardServer) Leases(ctx context.Context, req *kvdpb.LeasesRequest) (*kvdpb.LeasesResponse, error) {
	limit, err := listed(req.Limit)
	if err != nil {
		return nil, err
	}
	all, _, err := s.leases.List(ctx)
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.LeasesResponse{Total: uint64(len(all))}
	var wg sync.WaitGroup
	turns := make(chan struct{}, keysAtATime)
	for _, info := range all[:min(len(all), int(limit))] {
		one := &kvdpb.LeaseState{Id: info.ID, TtlSeconds: info.TTL, LeftSeconds: info.Remaining.Seconds(), KeyCount: -1}
		resp.Leases = append(resp.Leases, one)
		if !req.Keys {
			continue
		}
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			// One that has ended meanwhile has no keys to tell.
			if keys, err := s.leases.Keys(ctx, one.Id); err == nil {
				one.KeyCount, one.Keys = int64(len(keys)), keys[:min(len(keys), leaseKeys)]
			}
		})
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return resp, nil
}
