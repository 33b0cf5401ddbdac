package router

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/mem"

	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/internal/net/buffers"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/shard"
)

const (
	// maxCalls and maxCallBytes limit the number and size of a gateway's calls in flight to one
	// member.
	maxCalls     = 1 << 15
	maxCallBytes = 128 << 20
	// maxServed limits the requests that a member executes concurrently for one gateway.
	maxServed = 1 << 16
)

// call receives the result of one attempt of a request. Exactly one goroutine delivers that result.
// For a local attempt, the replica that accepted the request delivers it. For a remote attempt, the
// goroutine that removes the call from [link]'s table of pending calls delivers it.
type call struct {
	// done receives one value once the result (res or err) is set.
	done chan struct{}
	res  result
	err  error
	// partial, if set, receives the results of a query for resolved revisions as they arrive.
	partial func([]resolved)

	// onDone is the method value c.finishLocal, created once to save an allocation per request.
	onDone func(*shard.Reply, error)
	bytes  int
}

func newCall() *call {
	c := &call{done: make(chan struct{}, 1)}
	c.onDone = c.finishLocal
	return c
}

func (c *call) finishLocal(rep *shard.Reply, err error) {
	if err == nil {
		c.res = result{msg: response(rep), revision: rep.Revision, applied: rep.Applied, generation: rep.Generation}
	}
	c.finish(err)
}

func (c *call) finish(err error) {
	c.err = err
	c.done <- struct{}{}
}

// link tracks the requests in flight between this member and one peer, in both directions.
type link struct {
	member uint64
	cfg    *Config
	tasks  *tasks
	// first is the first call ID of this link.
	first uint64

	mu struct {
		sync.Mutex
		next  uint64
		calls map[uint64]*call
		bytes int
		// served holds the peer's requests that this member is executing.
		served map[uint64]*served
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
	// closedUntil is the monotonic time (see package monotime) until which no requests are sent,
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
func newLink(member, first uint64, cfg *Config, t *tasks) *link {
	l := &link{member: member, cfg: cfg, tasks: t, first: first, replies: make(chan struct{}, maxLateReplies)}
	l.mu.next, l.mu.firstOnConn = first, first
	l.mu.calls = make(map[uint64]*call)
	l.mu.served = make(map[uint64]*served)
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

// send registers a call and sends the frame that encode builds for the call's ID. After an error,
// nothing was sent and the call is not registered.
func (l *link) send(c *call, size int, encode func(b []byte, id uint64) []byte) (id uint64, err error) {
	if l.closed() {
		return 0, fmt.Errorf("member %016x stops: %w", l.member, peer.ErrNotConnected)
	}
	c.bytes = size
	l.mu.Lock()
	if len(l.mu.calls) >= maxCalls || (l.mu.bytes+size > maxCallBytes && l.mu.bytes > 0) {
		l.mu.Unlock()
		return 0, fmt.Errorf("%w: %d requests in flight to member %016x", peer.ErrBacklog, maxCalls, l.member)
	}
	id = l.mu.next
	l.mu.next++
	l.mu.calls[id] = c
	l.mu.bytes += size
	l.mu.Unlock()

	b := frames.Get().(*[]byte)
	*b = encode((*b)[:0], id)
	err = l.cfg.Mesh.Send(l.member, peer.ChannelRequest, *b)
	putFrame(b)
	if err == nil {
		return id, nil
	}
	if l.take(id) == nil {
		// The call is no longer pending, because the connection was lost at the same time. The
		// handler for that (link.lost) will signal c.done. Consume the signal, so that the call can
		// be reused.
		<-c.done
	}
	return 0, err
}

// take removes and returns a pending call, or returns nil. The caller becomes responsible for
// completing the call.
func (l *link) take(id uint64) *call {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.mu.calls[id]
	if c != nil {
		delete(l.mu.calls, id)
		l.mu.bytes -= c.bytes
	}
	return c
}

// cancel abandons a call and notifies the peer. It returns false if another goroutine has already
// removed the call in order to complete it.
func (l *link) cancel(id uint64) (ok bool) {
	if l.take(id) == nil {
		return false
	}
	var b [9]byte
	// Ignore the error. If the cancel frame is not sent, the owner stops its work anyway when the
	// connection is lost or the deadline passes.
	_ = l.cfg.Mesh.Send(l.member, peer.ChannelRequest, appendCancelFrame(b[:0], id))
	return true
}

// lost handles a lost connection: it fails the outgoing calls and cancels the incoming requests. An
// incoming request stays in l.mu.served until its replica has finished with it.
func (l *link) lost() {
	l.gone()
	l.mu.Lock()
	calls, work := l.mu.calls, slices.Collect(maps.Values(l.mu.served))
	l.mu.hangUp()
	l.mu.session, l.mu.hangUp = context.WithCancel(context.Background())
	l.mu.calls = make(map[uint64]*call)
	l.mu.bytes = 0
	l.mu.Unlock()
	for _, c := range calls {
		c.finish(errConnectionLost)
	}
	for _, s := range work {
		s.ctx.cancel()
	}
}

// reply completes the call that a reply frame belongs to. It copies the body out of the frame.
func (l *link) reply(frame []byte) error {
	f, err := decodeReplyFrame(frame)
	if err != nil {
		return err
	}
	c := l.take(f.id)
	if c == nil {
		return nil // the request was canceled, so drop its reply
	}
	if f.err == nil {
		c.res = result{revision: f.revision, applied: f.applied, generation: f.generation, body: mem.Copy(f.body, buffers.Pool)}
	}
	c.finish(f.err)
	return nil
}

// resolveReply handles a reply to a query for resolved revisions, and passes its results to the
// waiting call. A query may get several replies, and the last reply completes the call.
func (l *link) resolveReply(frame []byte) error {
	id, answers, more, err := decodeResolveReply(frame)
	if err != nil {
		return err
	}
	l.mu.Lock()
	c := l.mu.calls[id]
	var take func([]resolved)
	if c != nil {
		take = c.partial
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

func (l *link) stats() LinkStats {
	l.mu.Lock()
	defer l.mu.Unlock()
	return LinkStats{Member: l.member, Calls: l.mu.next - l.first, InFlight: len(l.mu.calls), Serving: len(l.mu.served)}
}
