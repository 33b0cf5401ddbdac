package link

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/mem"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/multiraft/peer"
)

const (
	// MaxCalls and MaxCallBytes limit the number and size of a gateway's calls in flight to one
	// member.
	MaxCalls     = 1 << 15
	MaxCallBytes = 128 << 20
	// MaxServed limits the requests that a member executes concurrently for one gateway.
	MaxServed = 1 << 16
)

// Link tracks the requests in flight between this member and one peer, in both directions.
type Link struct {
	member uint64
	mesh   Mesh
	spawn  SpawnFunc
	// first is the first call ID of this link.
	first uint64

	mu struct {
		sync.Mutex
		next  uint64
		calls map[uint64]*Call
		bytes int
		// tracked holds this member's gRPC calls to the peer (see Track).
		tracked map[*tracked]struct{}
		// served holds the contexts of the peer's requests that this member is executing.
		served map[uint64]*Context
		// session is a context that ends when a connection to the peer is lost. hangUp is its
		// cancel function.
		session context.Context
		hangUp  context.CancelFunc
		// refuses is set once this member is draining for shutdown. The link then rejects the
		// peer's new requests.
		refuses bool
		// firstOnConn is the ID of the first request that this member sent after it accepted the
		// peer's current connection. Replies to requests from this ID on arrive before the peer's
		// shutdown announcement. So if the announcement comes first, the request was not executed
		// (see drain.go).
		firstOnConn uint64
	}
	// unsent counts the replies that are being sent. dropped is set once a reply was discarded.
	unsent  atomic.Int64
	dropped atomic.Bool
	// closedUntil is the monotonic time (see timeutil.MonoNow) until which no requests are sent,
	// because the peer has announced its shutdown. It is 0 otherwise.
	closedUntil atomic.Int64
	// replies is a semaphore that limits the goroutines that wait for a connection in order to send
	// a reply.
	replies chan struct{}
}

// maxLateReplies is how many replies may wait for a connection.
const maxLateReplies = 256

// newLink creates a link whose call IDs start at first. The IDs must not collide with those used
// before this member restarted, because replies to those calls may still arrive.
func newLink(member, first uint64, mesh Mesh, spawn SpawnFunc) *Link {
	l := &Link{member: member, mesh: mesh, spawn: spawn, first: first, replies: make(chan struct{}, maxLateReplies)}
	l.mu.next, l.mu.firstOnConn = first, first
	l.mu.calls = make(map[uint64]*Call)
	l.mu.tracked = make(map[*tracked]struct{})
	l.mu.served = make(map[uint64]*Context)
	l.mu.session, l.mu.hangUp = context.WithCancel(context.Background())
	return l
}

// frames is a pool of buffers for outgoing messages (frames). The sending goroutine owns a buffer
// until it calls putFrame. The buffer can be reused right after Mesh.Send, because Send copies it.
var frames = sync.Pool{New: func() any { b := make([]byte, 0, 4<<10); return &b }}

// maxKeptFrame is the size of the largest buffer that is returned to the pool. It covers the
// largest request that is allowed by default. The pool stays small, because buffers are held only
// briefly.
const maxKeptFrame = 2 << 20

func putFrame(b *[]byte) {
	invariants.Poison(*b)
	if cap(*b) <= maxKeptFrame {
		*b = (*b)[:0]
		frames.Put(b)
	}
}

// Send registers a call and sends the frame that encode builds for the call's ID. After an error,
// nothing was sent and the call is not registered.
func (l *Link) Send(c *Call, size int, encode func(b []byte, id uint64) []byte) (id uint64, err error) {
	if l.closed() {
		return 0, fmt.Errorf("member %016x stops: %w", l.member, peer.ErrNotConnected)
	}
	c.bytes = size
	l.mu.Lock()
	if len(l.mu.calls) >= MaxCalls || (l.mu.bytes+size > MaxCallBytes && l.mu.bytes > 0) {
		l.mu.Unlock()
		return 0, fmt.Errorf("%w: %d requests in flight to member %016x", peer.ErrBacklog, MaxCalls, l.member)
	}
	id = l.mu.next
	l.mu.next++
	l.mu.calls[id] = c
	l.mu.bytes += size
	l.mu.Unlock()

	b := frames.Get().(*[]byte)
	*b = encode((*b)[:0], id)
	err = l.mesh.Send(l.member, peer.ChannelRequest, *b)
	putFrame(b)
	if err == nil {
		return id, nil
	}
	if l.take(id) == nil {
		if c.Notify != nil {
			return id, nil // Link.Lost completes the call
		}
		// The call is no longer pending, because the connection was lost at the same time. The
		// handler for that (Link.Lost) will signal c.Done. Consume the signal, so that the call can
		// be reused.
		<-c.Done
	}
	return 0, err
}

// take removes and returns a pending call, or returns nil. The caller becomes responsible for
// completing the call.
func (l *Link) take(id uint64) *Call {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.mu.calls[id]
	if c != nil {
		delete(l.mu.calls, id)
		l.mu.bytes -= c.bytes
	}
	return c
}

// Cancel abandons a call and notifies the peer. It returns false if another goroutine has already
// removed the call in order to complete it.
func (l *Link) Cancel(id uint64) (ok bool) { return l.cancel(id) != nil }

func (l *Link) cancel(id uint64) *Call {
	c := l.take(id)
	if c == nil {
		return nil
	}
	var b [9]byte
	// Ignore the error. If the cancel frame is not sent, the owner stops its work anyway when the
	// connection is lost or the deadline passes.
	_ = l.mesh.Send(l.member, peer.ChannelRequest, appendCancelFrame(b[:0], id))
	return c
}

// Lost handles a lost connection: it fails the outgoing calls and cancels the incoming requests. An
// incoming request stays in l.mu.served until its replica has finished with it.
func (l *Link) Lost() {
	l.gone()
	l.mu.Lock()
	calls, work := l.mu.calls, slices.Collect(maps.Values(l.mu.served))
	others := slices.Collect(maps.Keys(l.mu.tracked))
	l.mu.hangUp()
	l.mu.session, l.mu.hangUp = context.WithCancel(context.Background())
	l.mu.calls = make(map[uint64]*Call)
	l.mu.bytes = 0
	l.mu.Unlock()
	for _, c := range calls {
		c.finish(ErrConnectionLost)
	}
	for _, t := range others {
		t.cancel(ErrConnectionLost)
	}
	for _, ctx := range work {
		ctx.cancel()
	}
}

// Undelivered fails the call whose frame begins with head, with an error that allows a retry. The
// frame must not have reached the peer's handler.
func (l *Link) Undelivered(head []byte) {
	if id, ok := callID(head); ok {
		if c := l.take(id); c != nil {
			c.finish(ErrNoReplica)
		}
	}
}

// Handle processes a reply, a cancellation or a farewell. The frame must not be empty.
func (l *Link) Handle(frame []byte) error {
	switch frame[0] {
	case FrameReply:
		return l.handleReply(frame)
	case FrameResolveReply:
		return l.handleResolveReply(frame)
	case FrameCancel:
		return l.canceled(frame)
	case FrameFarewell:
		l.left()
		return nil
	}
	return ErrFrame
}

// handleReply completes the call that a reply frame belongs to. It copies the body out of the
// frame.
func (l *Link) handleReply(frame []byte) error {
	f, err := DecodeReplyFrame(frame)
	if err != nil {
		return err
	}
	c := l.take(f.ID)
	if c == nil {
		return nil // the request was canceled, so drop its reply
	}
	if f.Err == nil {
		body := mem.BufferSlice{mem.Copy(f.Body, protoutil.BufferPool)}
		c.Res = Result{Revision: f.Revision, Applied: f.Applied, Generation: f.Generation, Body: body}
	}
	c.finish(f.Err)
	return nil
}

// handleResolveReply handles a reply to a query for resolved revisions, and passes its results to
// the waiting call. A query may get several replies, and the last reply completes the call.
func (l *Link) handleResolveReply(frame []byte) error {
	id, answers, more, err := decodeResolveReply(frame)
	if err != nil {
		return err
	}
	l.mu.Lock()
	c := l.mu.calls[id]
	var take func([]Resolved)
	if c != nil {
		take = c.Partial
	}
	l.mu.Unlock()
	if take == nil {
		return nil
	}
	take(answers)
	if more {
		return nil
	}
	if c := l.take(id); c != nil {
		c.finish(nil)
	}
	return nil
}

// Stats is the state of a link.
type Stats struct {
	// Calls is the total number of calls sent to the peer, and InFlight the number that await a
	// reply. Serving is the number of the peer's requests that this member is executing.
	Calls             uint64
	InFlight, Serving int
	// Draining is set once the link rejects the peer's new requests.
	Draining bool
}

// Stats returns the link's current state.
func (l *Link) Stats() Stats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Stats{Calls: l.mu.next - l.first, InFlight: len(l.mu.calls), Serving: len(l.mu.served), Draining: l.mu.refuses}
}

// Member returns the peer.
func (l *Link) Member() uint64 { return l.member }
