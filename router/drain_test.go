package router

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/router/link"
)

// putAsync puts a key in the background, and returns a channel for the result.
func putAsync(r *Router, k string) <-chan error {
	done := make(chan error, 1)
	go func() {
		_, err := r.Put(context.Background(), &pb.PutRequest{Key: []byte(k)})
		done <- err
	}()
	return done
}

func (w *world) written() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.writes
}

func eventually(t *testing.T, cond func() bool) {
	t.Helper()
	require.Eventually(t, cond, time.Minute, time.Millisecond)
}

// leave drains a member for shutdown, and makes successor the owner of its shard.
func (w *world) leave(t *testing.T, member, successor uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.NoError(t, w.member(member).router.Farewell(ctx))
	w.setOwner(100, successor)
}

// A draining member finishes the requests that it has accepted. New requests are retried elsewhere.
func TestDrainFinishesAcceptedRequests(t *testing.T) {
	w := newWorld(t, 3)
	hold := make(chan struct{})
	w.edit(100, func(s *fakeShard) { s.hold = hold })
	owner, gateway := w.member(1), w.member(2)
	taken := putAsync(gateway.router, "taken")
	eventually(t, func() bool { return owner.router.links.To(2).Stats().Serving == 1 })
	left := make(chan error, 1)
	go func() { left <- owner.router.Farewell(context.Background()) }()
	eventually(t, func() bool { return owner.router.links.To(2).Stats().Draining })
	refused := putAsync(gateway.router, "refused")
	eventually(t, func() bool { return gateway.router.shardClient.waits.waiting.Load() == 1 })
	require.Empty(t, left)
	close(hold)
	require.NoError(t, <-taken)
	require.NoError(t, <-left)
	require.True(t, gateway.router.links.HasLeft(1))
	w.setOwner(100, 3)
	require.NoError(t, <-refused)
	require.Equal(t, 2, w.written())
	// A link that is created after the drain also rejects requests.
	require.True(t, owner.router.links.To(3).Stats().Draining)
}

// A draining member does not execute a request that arrives after it has sent its shutdown
// announcement (the farewell frame). The gateway retries the request on another member.
func TestRequestArrivingAfterDrainIsRetried(t *testing.T) {
	w := newWorld(t, 3)
	owner, gateway := w.member(1), w.member(2)
	put(t, gateway.router, "a", "1")
	late := make(chan func(), 1)
	gateway.keepFrames(func(to uint64, frame []byte) bool {
		if to == 1 && frame[0] == link.FrameRequest {
			late <- func() { owner.router.HandleFrame(2, frame) }
			return true
		}
		return false
	})
	done := putAsync(gateway.router, "b")
	arrive := <-late
	w.leave(t, 1, 3)
	require.NoError(t, <-done)
	owner.deliver(arrive)
	eventually(t, func() bool { return owner.router.links.To(2).Idle() && len(owner.link.queue) == 0 })
	require.Equal(t, 2, w.written())
}

// If the peer's shutdown announcement arrives on a new connection, a reply may have been lost with
// the old connection. The request's outcome is then unknown.
func TestWriteOutcomeIsUnknownIfReplyIsLostBeforeOwnerShutsDown(t *testing.T) {
	w := newWorld(t, 3)
	owner, gateway := w.member(1), w.member(2)
	var lost atomic.Int64
	owner.keepFrames(func(to uint64, frame []byte) bool {
		if to != 2 || frame[0] != link.FrameReply {
			return false
		}
		lost.Add(1)
		return true
	})
	done := putAsync(gateway.router, "a")
	eventually(t, func() bool { return lost.Load() == 1 })
	owner.keepFrames(nil)
	gateway.router.PeerAccepted(1, peer.ChannelRequest)
	w.leave(t, 1, 3)
	eventually(t, func() bool { return gateway.router.links.HasLeft(1) })
	require.Equal(t, 1, gateway.router.links.To(1).Stats().InFlight)
	gateway.router.PeerDown(1, peer.ChannelRequest)
	requireStatus(t, rpctypes.ErrGRPCTimeoutDueToConnectionLost, <-done)
	require.Equal(t, 1, w.written(), "a write that was carried out was sent again")
}

// A write that is reported as undelivered is retried. Another write in flight to the same member is
// neither failed nor sent twice.
func TestUndeliveredWriteIsRetried(t *testing.T) {
	w := newWorld(t, 3)
	owner, gateway := w.member(1), w.member(2)
	kept := make(chan []byte, 2)
	gateway.keepFrames(func(_ uint64, frame []byte) bool {
		if frame[0] == link.FrameRequest {
			kept <- frame
		}
		return frame[0] == link.FrameRequest
	})
	returned, head := putAsync(gateway.router, "a"), <-kept
	taken, frame := putAsync(gateway.router, "b"), <-kept
	gateway.keepFrames(nil)
	// An undelivered reply must be ignored. It carries a call ID of the peer, which may equal a
	// call ID of this member.
	gateway.router.Undelivered(1, append([]byte{link.FrameReply}, frame[1:]...))
	gateway.router.Undelivered(1, frame[:5])
	request, err := link.DecodeRequestFrame(head)
	require.NoError(t, err)
	request.Writer = writers.Writer{User: "ann"}
	written := link.AppendRequestFrame(nil, &request)
	gateway.router.Undelivered(1, written[:len(written)-len(head)+9]) // the writer, the kind and the ID
	require.NoError(t, <-returned)
	require.Equal(t, 1, gateway.router.links.To(1).Stats().InFlight)
	owner.deliver(func() { owner.router.HandleFrame(2, frame) })
	require.NoError(t, <-taken)
	require.Equal(t, 2, w.written())
}

// A member that has dropped a reply must not send its shutdown announcement, because the
// announcement tells the gateway that requests without a reply were not executed.
func TestMemberDoesNotAnnounceShutdownToPeerAfterDroppingAReply(t *testing.T) {
	w := newWorld(t, 3)
	owner, gateway := w.member(1), w.member(2)
	l := owner.router.links.To(2)
	owner.failSends(peer.ErrFrameTooLarge)
	done := putAsync(gateway.router, "a")
	eventually(t, func() bool { return w.written() == 1 && l.Idle() })
	owner.failSends(nil)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	require.ErrorContains(t, owner.router.Farewell(ctx), "dropped")
	require.False(t, gateway.router.links.HasLeft(1))
	gateway.router.PeerDown(1, peer.ChannelRequest)
	requireStatus(t, rpctypes.ErrGRPCTimeoutDueToConnectionLost, <-done)
	require.Equal(t, 1, w.written())
}

// A drain waits for a request that is still executing, even if its connection has broken.
func TestDrainWaitsForRunningRequestEvenIfItsConnectionBroke(t *testing.T) {
	w := newWorld(t, 3)
	owner, gateway := w.member(1), w.member(2)
	hold := make(chan struct{})
	w.edit(100, func(s *fakeShard) { s.hold, s.ignoreCancel = hold, true })
	done := putAsync(gateway.router, "a")
	eventually(t, func() bool { return owner.router.links.To(2).Stats().Serving == 1 })
	// The owner sees the connection break; the gateway does not yet.
	owner.router.PeerDown(2, peer.ChannelRequest)
	left := make(chan error, 1)
	go func() { left <- owner.router.Farewell(context.Background()) }()
	eventually(t, func() bool { return owner.router.links.To(2).Stats().Draining })
	require.False(t, owner.router.links.To(2).Idle())
	require.Empty(t, left)
	close(hold)
	require.NoError(t, <-done)
	require.NoError(t, <-left)
	require.Equal(t, 1, w.written())
}

// After the owner has drained, queries for resolved revisions find the new owner without a
// redirect.
func TestResolvedRevisionQueryFindsNewOwnerAfterDrain(t *testing.T) {
	w, gateway := newGatewayWithLearnedOwner(t)
	w.leave(t, 2, 1)
	eventually(t, func() bool { return gateway.router.links.HasLeft(2) })
	eventually(t, func() bool {
		// Keep the link closed, even on a slow machine.
		gateway.router.HandleFrame(2, []byte{link.FrameFarewell})
		all, err := resolveAll(context.Background(), gateway.router.shardClient, w.rev, []uint64{100})
		return err == nil && len(all) == 1
	})
	require.True(t, gateway.router.links.HasLeft(2), "it was not the member that has left who answered")
}

// A drain gives up on a stuck request when its context expires.
func TestDrainTimesOutIfRequestIsStuck(t *testing.T) {
	w := newWorld(t, 3)
	hold := make(chan struct{})
	w.edit(100, func(s *fakeShard) { s.hold = hold })
	owner, gateway := w.member(1), w.member(2)
	done := putAsync(gateway.router, "a")
	eventually(t, func() bool { return owner.router.links.To(2).Stats().Serving == 1 })
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, owner.router.Farewell(ctx), context.DeadlineExceeded)
	require.False(t, gateway.router.links.HasLeft(1))
	close(hold)
	require.NoError(t, <-done)
}
