package main

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// compactingMember has changed a key at revision 7. It compacts at 5 after the first Reach.
type compactingMember struct {
	kvdpb.UnimplementedHistoryServer
	pb.UnimplementedWatchServer
	compacted atomic.Int64
}

func (m *compactingMember) Reach(context.Context, *kvdpb.HistoryReachRequest) (*kvdpb.HistoryReachResponse, error) {
	return &kvdpb.HistoryReachResponse{Newest: &kvdpb.HistoryMoment{Revision: 9}, CompactRevision: m.compacted.Swap(5)}, nil
}

func (*compactingMember) Versions(context.Context, *kvdpb.HistoryVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	return &kvdpb.HistoryVersionsResponse{}, nil
}

func (m *compactingMember) Watch(stream pb.Watch_WatchServer) error {
	for {
		req, err := stream.Recv()
		if err != nil {
			return err
		}
		create := req.GetCreateRequest()
		if create == nil {
			continue
		}
		change := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte("a"), ModRevision: 7}}
		responses := []*pb.WatchResponse{{Created: true}, {Events: []*mvccpb.Event{change}}, {}}
		if compacted := m.compacted.Load(); create.StartRevision < compacted {
			responses = []*pb.WatchResponse{{Created: true}, {Canceled: true, CompactRevision: compacted}}
		}
		for _, resp := range responses {
			resp.Header = &pb.ResponseHeader{Revision: 9}
			if err := stream.Send(resp); err != nil {
				return err
			}
		}
	}
}

func TestPrefixHistorySurvivesACompaction(t *testing.T) {
	m := &compactingMember{}
	endpoint := clitest.ServeAlso(t, nil, func(s *grpc.Server) {
		kvdpb.RegisterHistoryServer(s, m)
		pb.RegisterWatchServer(s, m)
	})
	out := mustRun(t, "history --prefix a --dial-timeout=1m --command-timeout=1m --endpoints="+endpoint)
	require.Regexp(t, `KEY\n\? +7 +0 +1 +0 +a\n\(revisions before 5 are compacted`, out)
}
