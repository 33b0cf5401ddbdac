package peercall

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/peerframe"
)

// echo is a fake KV server. Its Compact method waits until hold is closed, and then returns the
// request's revision.
type echo struct {
	pb.UnimplementedKVServer
	hold chan struct{}
}

func (e *echo) Compact(ctx context.Context, cmd *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	select {
	case <-e.hold:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if cmd.Revision == 13 {
		return nil, status.Error(codes.Aborted, "unlucky")
	}
	return &pb.CompactionResponse{Header: &pb.ResponseHeader{Revision: cmd.Revision}}, nil
}

// pair returns the connected endpoints of members 1 and 2. After a call of cut, member 1's sends
// fail with the given error.
func pair(t *testing.T) (one, two *Endpoint, impl *echo, cut func(error)) {
	t.Helper()
	var broken error
	impl = &echo{hold: make(chan struct{})}
	one = New(func(_ uint64, frame []byte) error {
		if broken != nil {
			return broken
		}
		return two.Handle(1, append([]byte(nil), frame...))
	})
	two = New(func(_ uint64, frame []byte) error { return one.Handle(2, append([]byte(nil), frame...)) })
	two.RegisterService(&pb.KV_ServiceDesc, impl)
	t.Cleanup(one.Close)
	t.Cleanup(two.Close)
	return one, two, impl, func(err error) { broken = err }
}

func TestCallToMemberReturnsResponseOrGRPCStatusError(t *testing.T) {
	one, _, impl, cut := pair(t)
	close(impl.hold)
	ctx := context.Background()
	client := pb.NewKVClient(one.To(2))
	for revision := range int64(20) {
		res, err := client.Compact(ctx, &pb.CompactionRequest{Revision: revision})
		if revision == 13 {
			require.Equal(t, codes.Aborted, status.Code(err))
			require.ErrorContains(t, err, "unlucky")
			continue
		}
		require.NoError(t, err)
		require.Equal(t, revision, res.Header.Revision)
	}
	err := one.To(2).Invoke(ctx, "/etcdserverpb.KV/Nothing", &pb.CompactionRequest{}, &pb.CompactionResponse{})
	require.Equal(t, codes.Unimplemented, status.Code(err))
	_, err = one.To(2).NewStream(ctx, nil, "")
	require.ErrorIs(t, err, errNoStreams)
	cut(errors.New("not connected"))
	_, err = client.Compact(ctx, &pb.CompactionRequest{})
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.Empty(t, one.mu.waiting)
}

func TestUnansweredCallsEndOnCancelDisconnectOrShutdown(t *testing.T) {
	one, two, impl, _ := pair(t)
	client := pb.NewKVClient(one.To(2))
	errs := make(chan error, maxCalls+1)
	call := func(ctx context.Context) {
		go func() {
			_, err := client.Compact(ctx, &pb.CompactionRequest{})
			errs <- err
		}()
	}
	ctx, cancel := context.WithCancel(context.Background())
	for range maxCalls {
		call(ctx)
	}
	require.Eventually(t, func() bool { return len(two.slots) == maxCalls }, time.Minute, time.Millisecond)
	_, err := client.Compact(context.Background(), &pb.CompactionRequest{})
	require.Equal(t, codes.ResourceExhausted, status.Code(err), "what is served at a time is bounded")
	cancel()
	for range maxCalls {
		require.Equal(t, codes.Canceled, status.Code(<-errs))
	}
	// Late replies are ignored.
	close(impl.hold)
	require.Eventually(t, func() bool { return len(two.slots) == 0 }, time.Minute, time.Millisecond)

	one, two, _, _ = pair(t)
	client = pb.NewKVClient(one.To(2))
	call(context.Background())
	require.Eventually(t, func() bool { return len(two.slots) == 1 }, time.Minute, time.Millisecond)
	one.PeerDown(3)
	require.Empty(t, errs)
	one.PeerDown(2)
	require.Equal(t, codes.Unavailable, status.Code(<-errs))
	call(context.Background())
	require.Eventually(t, func() bool { return len(two.slots) == 2 }, time.Minute, time.Millisecond)
	one.cancel()
	require.Equal(t, codes.Unavailable, status.Code(<-errs))
}

func TestRequestAndReplyFramesKeepTheirWireFormat(t *testing.T) {
	sent := make(chan string, 1)
	c := New(func(_ uint64, frame []byte) error {
		sent <- string(frame)
		return errors.New("not connected")
	})
	defer c.Close()
	impl := &echo{hold: make(chan struct{})}
	close(impl.hold)
	c.RegisterService(&pb.KV_ServiceDesc, impl)
	c.mu.last = 299

	const request = "\xf0\xac\x02\x18/etcdserverpb.KV/Compact\x08"
	_, err := pb.NewKVClient(c.To(2)).Compact(t.Context(), &pb.CompactionRequest{Revision: 7})
	require.Error(t, err)
	require.Equal(t, request+"\x07", <-sent)
	require.NoError(t, c.Handle(2, []byte(request+"\x07")))
	require.Equal(t, "\xf1\xac\x02\x00\x0a\x02\x18\x07", <-sent)
	require.NoError(t, c.Handle(2, []byte(request+"\x0d")))
	require.Equal(t, "\xf1\xac\x02\x0aunlucky", <-sent)
}

func TestCallFallsBackToGRPCIfMethodIsNotListed(t *testing.T) {
	one, _, impl, _ := pair(t)
	close(impl.hold)
	fallback := New(func(uint64, []byte) error { return errors.New("sent over gRPC") })
	defer fallback.Close()
	request := &pb.CompactionRequest{Revision: 13}

	client := pb.NewKVClient(one.Prefer(2, fallback.To(2), pb.KV_Compact_FullMethodName))
	_, err := client.Compact(t.Context(), request)
	require.ErrorContains(t, err, "unlucky", "a failed call is not sent again")
	_, err = pb.NewKVClient(one.Prefer(2, fallback.To(2))).Compact(t.Context(), request)
	require.ErrorContains(t, err, "sent over gRPC", "the method is not listed")
}

func FuzzCallFrames(f *testing.F) {
	f.Add([]byte{peerframe.CallRequest, 1, 0})
	f.Add(append([]byte{peerframe.CallRequest, 1, 24}, "/etcdserverpb.KV/Compact"...))
	f.Add([]byte{peerframe.CallReply, 1, 0})
	f.Fuzz(func(t *testing.T, frame []byte) {
		if len(frame) == 0 {
			return
		}
		c := New(func(uint64, []byte) error { return nil })
		defer c.Close()
		hold := make(chan struct{})
		close(hold)
		c.RegisterService(&pb.KV_ServiceDesc, &echo{hold: hold})
		_ = c.Handle(1, frame)
	})
}

func TestNotificationRunsItsHandlerAndIsIgnoredWithoutOne(t *testing.T) {
	one, two, impl, _ := pair(t)
	close(impl.hold)
	handled := 0
	two.OnNotify("/known", func(uint64) { handled++ })
	one.Notify(2, "/unknown")
	one.Notify(2, "/known")
	require.Equal(t, 1, handled)
	res, err := pb.NewKVClient(one.To(2)).Compact(t.Context(), &pb.CompactionRequest{Revision: 7})
	require.NoError(t, err, "the reply to an unknown notification is not mistaken for that of a call")
	require.EqualValues(t, 7, res.Header.Revision)
}
