package link

import (
	"bytes"
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// lateReplyTimeout is how long a reply waits for a connection to the gateway.
const lateReplyTimeout = 5 * time.Second

// Begin registers a request of the peer. The link cancels ctx if the peer cancels the request or a
// connection is lost. The returned session ends only when a connection is lost, or the peer has
// failed as a coordinator (see Abandon).
//
// After an error, the caller must reply with that error and must not execute the request. Otherwise
// it must call End.
func (l *Link) Begin(id uint64, ctx *Context) (session context.Context, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.refuses {
		return nil, ErrNoReplica
	}
	return l.mu.session, l.registerLocked(id, ctx)
}

func (l *Link) registerLocked(id uint64, ctx *Context) error {
	if len(l.mu.served) >= MaxServed {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	l.mu.served[id] = ctx
	return nil
}

// End unregisters a request and calls reply, which must call Reply or ReplyInBackground. A drain
// waits for that reply.
func (l *Link) End(id uint64, ctx *Context, reply func()) {
	l.unsent.Add(1)
	defer l.unsent.Add(-1)
	l.mu.Lock()
	delete(l.mu.served, id)
	l.mu.Unlock()
	ctx.cancel()
	reply()
}

// RunQuery registers a query of the peer, and calls serve on a new goroutine to send the replies. A
// query has no effects, so it is accepted during a drain too. After an error, the caller must reply
// with that error.
func (l *Link) RunQuery(id uint64, ctx *Context, serve func()) error {
	l.mu.Lock()
	err := l.registerLocked(id, ctx)
	l.mu.Unlock()
	if err != nil {
		return err
	}
	l.spawn(func(context.Context) {
		serve()
		l.mu.Lock()
		if l.mu.served[id] == ctx {
			delete(l.mu.served, id)
		}
		l.mu.Unlock()
		ctx.cancel()
	})
	return nil
}

// Reply sends the frame that encode appends to its argument. It does not block.
func (l *Link) Reply(encode func(b []byte) []byte) {
	b := frames.Get().(*[]byte)
	*b = encode((*b)[:0])
	l.sendReply(*b)
	putFrame(b)
}

// ReplyInBackground is like Reply, but calls encode on a new goroutine.
func (l *Link) ReplyInBackground(encode func(b []byte) []byte) {
	l.unsent.Add(1)
	l.spawn(func(context.Context) {
		defer l.unsent.Add(-1)
		l.Reply(encode)
	})
}

// sendReply sends a reply to the gateway. Each direction has its own connection, so the gateway may
// not be reachable yet, and the reply then waits for the connection. A reply that cannot be sent is
// dropped, and the request times out on the gateway.
func (l *Link) sendReply(frame []byte) {
	if l.trySend(frame) {
		return
	}
	select {
	case l.replies <- struct{}{}:
	default:
		l.dropped.Store(true)
		return
	}
	frame = bytes.Clone(frame)
	l.unsent.Add(1)
	l.spawn(func(ctx context.Context) {
		defer l.unsent.Add(-1)
		defer func() { <-l.replies }()
		ctx, cancel := context.WithTimeout(ctx, lateReplyTimeout)
		defer cancel()
		for l.mesh.WaitConnected(ctx, l.member, peer.ChannelRequest) == nil {
			if l.trySend(frame) {
				return
			}
			pause := time.NewTimer(10 * time.Millisecond)
			select {
			case <-pause.C:
			case <-ctx.Done():
			}
			pause.Stop()
		}
		l.dropped.Store(true)
	})
}

// trySend makes one attempt to send a reply. It returns false if the caller should retry. It
// returns true if the reply was sent, or was dropped because of a permanent failure.
func (l *Link) trySend(frame []byte) (over bool) {
	switch err := l.mesh.Send(l.member, peer.ChannelRequest, frame); {
	case err == nil:
		return true
	case errors.Is(err, peer.ErrNotConnected), errors.Is(err, peer.ErrBacklog):
		return false
	}
	l.dropped.Store(true)
	return true
}

// canceled handles an incoming cancel frame.
func (l *Link) canceled(frame []byte) error {
	id, err := decodeCancelFrame(frame)
	if err != nil {
		return err
	}
	l.mu.Lock()
	ctx := l.mu.served[id]
	l.mu.Unlock()
	if ctx != nil {
		ctx.cancel()
	}
	return nil
}
