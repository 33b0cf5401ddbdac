package source

import (
	"context"
	"errors"
	"fmt"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

// largeServer has one revision with many events, which it fragments only on request.
type largeServer struct {
	etcdserverpb.UnimplementedWatchServer
	etcdserverpb.UnimplementedMaintenanceServer
	events    []*mvccpb.Event
	requested chan bool
}

func (s *largeServer) Status(context.Context, *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
	return &etcdserverpb.StatusResponse{Version: "3.6.0"}, nil
}

func (s *largeServer) Watch(stream etcdserverpb.Watch_WatchServer) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	create := req.GetCreateRequest()
	s.requested <- create.Fragment
	header := &etcdserverpb.ResponseHeader{Revision: 5}
	if err := stream.Send(&etcdserverpb.WatchResponse{Header: header, Created: true}); err != nil {
		return err
	}
	if create.StartRevision <= 5 {
		size := len(s.events)
		if create.Fragment {
			size = 10
		}
		for at := 0; at < len(s.events); at += size {
			part := s.events[at:min(at+size, len(s.events))]
			if err := stream.Send(&etcdserverpb.WatchResponse{Header: header, Events: part, Fragment: at+size < len(s.events)}); err != nil {
				return err
			}
		}
	}
	<-stream.Context().Done()
	return stream.Context().Err()
}

// After a response that is too large, Follow requests fragments until it has caught up.
func TestWatchEnablesFragmentationAfterOversizedResponse(t *testing.T) {
	listen, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	large := &largeServer{requested: make(chan bool, 3)}
	for i := range 100 {
		large.events = append(large.events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: fmt.Appendf(nil, "k%02d", i), Value: make([]byte, 100), ModRevision: 5}})
	}
	server := grpc.NewServer()
	etcdserverpb.RegisterWatchServer(server, large)
	etcdserverpb.RegisterMaintenanceServer(server, large)
	go func() { _ = server.Serve(listen) }()
	defer server.Stop()
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{listen.Addr().String()}, Logger: zap.NewNop()})
	require.NoError(t, err)
	defer client.Close()
	src := Open(Config{Client: client})
	src.messageBytes = 5000

	events := 0
	enough := errors.New("enough")
	ctx, cancel := context.WithCancelCause(t.Context())
	ended := make(chan error, 1)
	go func() {
		ended <- src.Follow(ctx, 4, func(_ context.Context, batch *Batch) error {
			for _, revision := range batch.Revisions {
				events += len(revision.Events)
			}
			return nil
		})
	}()
	require.False(t, <-large.requested)
	require.True(t, <-large.requested)
	require.False(t, <-large.requested)
	cancel(enough)
	require.ErrorIs(t, <-ended, enough)
	require.Equal(t, 100, events)
}
