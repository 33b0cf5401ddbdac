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
	events    []*mvccpb.Event
	requested chan bool
}

type statusServer struct {
	etcdserverpb.UnimplementedMaintenanceServer
}

func (statusServer) Status(context.Context, *etcdserverpb.StatusRequest) (*etcdserverpb.StatusResponse, error) {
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

func serveWatches(t *testing.T, watches etcdserverpb.WatchServer) *Source {
	listen, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	etcdserverpb.RegisterWatchServer(server, watches)
	etcdserverpb.RegisterMaintenanceServer(server, statusServer{})
	go func() { _ = server.Serve(listen) }()
	t.Cleanup(server.Stop)
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{listen.Addr().String()}, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return Open(Config{Client: client})
}

// scriptedServer sends the revisions that are listed for a watch's start, one per response.
// A negative number stands for a progress notification.
type scriptedServer struct {
	etcdserverpb.UnimplementedWatchServer
	from map[int64][]int64
}

func (s scriptedServer) Watch(stream etcdserverpb.Watch_WatchServer) error {
	req, err := stream.Recv()
	if err != nil {
		return err
	}
	for _, revision := range s.from[req.GetCreateRequest().StartRevision] {
		resp := &etcdserverpb.WatchResponse{Header: &etcdserverpb.ResponseHeader{Revision: max(revision, -revision)}}
		if revision > 0 {
			resp.Events = []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte("k"), ModRevision: revision}}}
		}
		if err := stream.Send(resp); err != nil {
			return err
		}
	}
	<-stream.Context().Done()
	return nil
}

func TestFollowAsksAgainForMissingRevisions(t *testing.T) {
	for name, c := range map[string]struct {
		from map[int64][]int64
		want []int64
	}{
		"a proxy skips events":          {map[int64][]int64{2: {2, 3, 6}, 4: {4, 5, 6}}, []int64{2, 3, 4, 5, 6}},
		"a proxy skips to its progress": {map[int64][]int64{2: {2, -5, 6}, 3: {3, 4, 5, 6}}, []int64{2, 3, 4, 5, 6}},
		"the revisions do not exist":    {map[int64][]int64{2: {2, 4, 6}, 3: {4, 6}}, []int64{2, 4, 6}},
	} {
		var got []int64
		enough := errors.New("enough")
		err := serveWatches(t, scriptedServer{from: c.from}).Follow(t.Context(), 1, func(_ context.Context, batch *Batch) error {
			for _, revision := range batch.Revisions {
				got = append(got, revision.Number)
			}
			if batch.Reached == 6 {
				return enough
			}
			return nil
		})
		require.ErrorIs(t, err, enough, name)
		require.Equal(t, c.want, got, name)
	}
}

// After a response that is too large, Follow requests fragments until it has caught up.
func TestWatchEnablesFragmentationAfterOversizedResponse(t *testing.T) {
	large := &largeServer{requested: make(chan bool, 3)}
	for i := range 100 {
		large.events = append(large.events, &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: fmt.Appendf(nil, "k%02d", i), Value: make([]byte, 100), ModRevision: 5}})
	}
	src := serveWatches(t, large)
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
