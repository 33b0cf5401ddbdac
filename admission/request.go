package admission

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission/check"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/internal/memlimit"
)

// Request tracks the resources that one call has acquired: memory and a concurrency slot (Turn).
// End releases them. Set Control before using a Request, and do not use it concurrently.
type Request struct {
	*Control
	// Copies is the number of copies of the response that exist in memory while it is being sent.
	// Zero means one.
	Copies int64
	// Body and Response are the memory reservations for the request and for its response. Turn is
	// the request's concurrency slot. Each may be nil. A caller that takes ownership of one of them
	// sets the field to nil.
	Body, Response *memlimit.Reservation
	Turn           *Turn
	// Throttled is how long the request has been delayed by rate limits, or because its tenant had
	// too many small requests in progress.
	Throttled time.Duration

	// Short is set for unary calls, whose memory is short-lived. That memory is ignored when the
	// tenant's budget admits a connection, watch or lease. It counts only against other calls.
	Short bool
	// Flow identifies the call's connection, so that the queue for request memory can serve
	// connections round-robin. It may be nil.
	Flow *memlimit.Flow

	// charged is the number of bytes that Charge has added to the tenant's memory budget. forCall
	// is the part of those bytes that is marked as belonging to a short-lived unary call.
	charged, forCall int64
	flight           flight
}

// Charge counts bytes against the tenant's memory budget until End is called. It never waits, and
// returns an error if the bytes do not fit (stage ClientMemory).
func (r *Request) Charge(ctx context.Context, bytes int64, use memlimit.Use) error {
	if ClientMemory.Exempt(ctx, nil) {
		r.Memory.Sessions.Add(bytes)
	} else if err := r.Memory.Sessions.Charge(bytes, use); err != nil {
		return err
	}
	r.charged += bytes
	if r.Short && use == memlimit.ForCall {
		r.forCall += bytes
		r.Memory.Sessions.MarkCalls(bytes)
	}
	return nil
}

// Holder is called before a request waits for memory. It charges the tenant for the buffers that
// the request occupies, until the function end is called. It may cancel the wait through the
// context that it returns.
type Holder func(ctx context.Context) (_ context.Context, end func())

// ReserveBody waits until the given bytes can be reserved for the request message (stage
// RequestMemory), and stores the reservation in r.Body. holder may be nil.
func (r *Request) ReserveBody(ctx context.Context, bytes int64, holder Holder) (err error) {
	r.Body, err = r.reserve(ctx, RequestMemory, r.Memory.Requests, r.Flow, bytes, holder)
	return err
}

// ReserveResponse waits until a fixed number of bytes can be reserved for the response (stage
// ResponseMemory), and stores the reservation in r.Response.
func (r *Request) ReserveResponse(ctx context.Context, bytes int64) (err error) {
	r.Response, err = r.reserve(ctx, ResponseMemory, r.Responses, nil, bytes, nil)
	return err
}

// AwaitUnread delays a call while the responses that clients have not read yet exceed the cluster's
// memory budget (stage UnreadResponses). It waits by queuing for a dummy memory reservation. That
// is deliberate: clients that do not read are disconnected only while some request is queued for
// memory.
func (r *Request) AwaitUnread(ctx context.Context) error {
	const probeBytes = 2 << 20
	if !r.Responses.Overdrawn() || UnreadResponses.Exempt(ctx, nil) {
		return nil
	}
	probe, err := r.reserve(ctx, UnreadResponses, r.Responses, nil, probeBytes, nil)
	probe.Release()
	return err
}

func (r *Request) reserve(ctx context.Context, s Stage, from *memlimit.Share, flow *memlimit.Flow, bytes int64, holder Holder) (*memlimit.Reservation, error) {
	a, ok := from.Reserve(bytes, flow)
	if ok {
		return a, nil
	}
	err := r.Tenant.wait(ctx, s, func(ctx context.Context) (err error) {
		if holder != nil {
			var end func()
			ctx, end = holder(ctx)
			defer end()
		}
		a, err = a.Again(ctx)
		return err
	})
	return a, err
}

// Await releases the request's concurrency slot (Turn), if it has one, and waits for a slot in the
// queue of stage s. See Tenant.Await.
func (r *Request) Await(ctx context.Context, s Stage, cost int64) (err error) {
	r.Turn.Release()
	r.Turn, err = r.Tenant.Await(ctx, s, cost)
	return err
}

// End releases the request's memory and its concurrency slot. Call it exactly once.
func (r *Request) End() {
	r.Turn.Release()
	r.Body.Release()
	r.Response.Release()
	if r.charged != 0 {
		r.Memory.Sessions.Add(-r.charged)
		r.Memory.Sessions.MarkCalls(-r.forCall)
	}
}

const (
	// LargeMessage is the size in bytes from which a request or a stream message counts as large,
	// and must wait for a concurrency slot (Turn).
	LargeMessage = 32 << 10
	// largeRead is how much a request may read, in bytes of memory, before it counts as large and
	// needs a concurrency slot (Turn).
	largeRead = 256 << 10
	// yieldInterval is the shortest time for which a large read runs between yields.
	yieldInterval = 150 * time.Microsecond
)

// errNoTurn aborts a request that turns out to be large while no concurrency slot (Turn) is free.
// The request is retried once it has a slot.
var errNoTurn = status.Error(codes.ResourceExhausted, "kvd: the request is large and has to wait for its turn")

// Execute runs a KV request of size bytes, subject to the rate limits, the response memory budget
// and the concurrency limits. The function run executes the request and returns the size of its
// response. run is called again if an attempt had to be discarded. After a success, r.Response is
// set if memory is reserved for the response. Call Execute again only if run has failed.
func (r *Request) Execute(ctx context.Context, m proto.Message, size int, run func(context.Context) (int64, error)) (err error) {
	var bill limit.Bill
	if !r.Limiter.None() {
		began := time.Now()
		bill, err = r.Limit(ctx, m, size, limit.QueueTimeout)
		r.Throttled += time.Since(began)
		if err != nil {
			return err
		}
	}
	if r.Tenant != nil {
		r.flight.begin(r.Tenant, m, size)
		defer func() { r.flight.end(err == nil) }()
	}
	for {
		if err = r.awaitTurn(ctx, m, size); err != nil {
			return err
		}
		var responseSize int64
		if responseSize, err = r.attempt(ctx, m, size, run); err == nil {
			bill.Read(int(responseSize))
			return nil
		}
		r.Turn.release(false)
		r.Turn = nil
		if err = r.prepareRetry(ctx, err); err != nil {
			return err
		}
	}
}

// awaitTurn waits for a concurrency slot (Turn) if the request is already known to be large, or if
// its tenant has too many requests in flight.
func (r *Request) awaitTurn(ctx context.Context, m proto.Message, size int) error {
	switch {
	case r.Tenant == nil:
	case !r.flight.small.Load():
		stage, cost := r.largeStage(m, size)
		return r.Await(ctx, stage, cost)
	case r.flight.crowded && !Concurrency.Exempt(ctx, m):
		defer func(began time.Time) { r.Throttled += time.Since(began) }(time.Now())
		return r.Await(ctx, Concurrency, 1)
	}
	return nil
}

// largeStage returns the queue in which a large request waits, and how much the request counts
// toward that queue's limit.
func (r *Request) largeStage(m proto.Message, size int) (Stage, int64) {
	switch {
	case !mayWrite(m) && r.Copies > 1:
		return JSONRead, 1
	case !mayWrite(m):
		return LargeRead, 1
	case size < LargeMessage: // it is large because of what it reads
		return LargeWrite, writeUnit
	}
	return LargeWrite, int64(size)
}

// attempt runs a request once, and reserves memory for what it reads.
func (r *Request) attempt(ctx context.Context, m proto.Message, size int, run func(context.Context) (int64, error)) (int64, error) {
	_, txn := m.(*pb.TxnRequest)
	if r.Response == nil && (txn || readsRanges(m)) {
		r.Response = r.newResponse(m)
	}
	var read *reading
	switch {
	case r.Response == nil:
	case r.Tenant == nil:
		ctx = memlimit.With(ctx, r.Response)
	default:
		read = r.newReading(m, size)
		ctx = memlimit.With(ctx, read)
	}
	responseSize, err := run(ctx)
	if err == nil && r.Tenant != nil && responseSize >= largeRead {
		// The response is large, so a read needs a concurrency slot. Count the response's size now,
		// because some data is not counted while it is read: a single value, or a response from
		// another member.
		r.flight.large()
		if !mayWrite(m) {
			if read == nil {
				read = r.newReading(m, size)
			}
			err = read.count(responseSize, responseSize)
		}
	}
	if turn := read.end(); turn != nil {
		r.Turn.Release()
		r.Turn = turn
	}
	if err != nil || (r.Response == nil && responseSize < memlimit.Step) {
		return responseSize, err
	}
	if r.Response == nil {
		r.Response = r.newResponse(m)
	}
	holds, err := r.Response.Complete(responseSize, (responseSize >= memlimit.Step || r.Tenant != nil) && mayWrite(m))
	if err == nil && !holds {
		r.Response = nil
	}
	return responseSize, err
}

func (r *Request) newResponse(m proto.Message) *memlimit.Reservation {
	a := r.Responses.Copies(max(r.Copies, 1))
	a.Urgent = r.Tenant != nil && mayWrite(m)
	return a
}

func (r *Request) newReading(m proto.Message, size int) *reading {
	read := &reading{flight: &r.flight, memory: r.Response, hasTurn: r.Turn != nil && r.Turn.stage != Concurrency}
	read.stage, read.cost = r.largeStage(m, size)
	return read
}

// prepareRetry releases the memory of a failed attempt, and returns nil if the request should run
// again. If the attempt failed for lack of memory, prepareRetry first waits for memory.
func (r *Request) prepareRetry(ctx context.Context, cause error) (err error) {
	failed := r.Response
	r.Response = nil
	if failed != nil && failed.Lacked(cause) {
		// Wait without the usual timeout. A response that fits into the memory budget is never
		// rejected, however long the responses ahead of it take.
		defer r.Tenant.countWait(ResponseMemory, time.Now())()
		r.Response, err = failed.Again(ctx)
		return r.Tenant.clientError(ctx, ResponseMemory, err)
	}
	failed.Release()
	switch {
	case errors.Is(cause, errNoTurn) && r.Tenant != nil:
		return nil
	case r.Responses.TooLarge(cause):
		r.Tenant.Rejected(ResponseMemory)
	}
	return cause
}

// reading tracks how much data one attempt of a tenant's request has read, and implements
// memlimit.Taker. It acquires a concurrency slot (Turn) as soon as the request turns out to be
// large.
type reading struct {
	flight *flight
	// memory is the memory reservation of the response. It may be nil, as for a forwarded request.
	memory *memlimit.Reservation
	// stage is the queue from which the request gets a concurrency slot if it turns out to be
	// large. cost is how much the request counts toward that queue's limit.
	stage Stage
	cost  int64

	// yieldAt is the earliest time (Host.now) for the next yield.
	yieldAt atomic.Int64

	mu sync.Mutex
	// work is the number of bytes that the request has read. paced is the part of those bytes that
	// counts toward the threshold (largeRead) at which the request needs a concurrency slot on this
	// member.
	work, paced int64
	// hasTurn is set if the request holds a concurrency slot. If the slot was acquired during this
	// attempt and not earlier, the field turn stores it.
	hasTurn, ended bool
	turn           *Turn
}

// Take implements memlimit.Taker.
func (g *reading) Take(s memlimit.Size) error {
	work := max(s.Kept, 0) + s.Skipped
	if g.memory == nil { // forwarded request: the forwarding member accounts for the keys in the response
		return g.count(work, s.Skipped)
	}
	if err := g.count(work, work); err != nil {
		return err
	}
	return g.memory.Take(s)
}

func (g *reading) count(work, paced int64) error {
	g.mu.Lock()
	g.work, g.paced = g.work+work, g.paced+paced
	large := g.work >= largeRead && !g.ended
	if large {
		g.flight.large()
	}
	if large && g.paced >= largeRead && paced > 0 && !g.hasTurn {
		turn, granted := g.flight.tenant.enqueue(g.stage, g.cost)
		if !granted {
			turn.Release()
			g.mu.Unlock()
			return errNoTurn
		}
		g.turn, g.hasTurn = turn, true
	}
	g.mu.Unlock()
	if large {
		g.yield()
	}
	return nil
}

// yield lets small requests run, which would otherwise wait for this goroutine's whole time slice.
func (g *reading) yield() {
	h := g.flight.tenant.host
	began := h.now()
	if began < time.Duration(g.yieldAt.Load()) {
		return
	}
	runtime.Gosched()
	// Run for longer after a long yield, so that the read does not starve on a busy machine.
	now := h.now()
	g.yieldAt.Store(int64(now + max(yieldInterval, (now-began)/4)))
}

// end marks the attempt as finished. It returns the concurrency slot (Turn) that was acquired
// during the attempt, or nil. g may be nil.
func (g *reading) end() *Turn {
	if g == nil {
		return nil
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ended = true
	return g.turn
}

// readsRanges reports whether a request other than a transaction may return many keys.
func readsRanges(m proto.Message) bool {
	switch r := m.(type) {
	case *pb.RangeRequest:
		return len(r.RangeEnd) > 0 && !r.CountOnly
	case *pb.DeleteRangeRequest:
		return len(r.RangeEnd) > 0 && r.PrevKv
	}
	return false
}

func mayWrite(m proto.Message) bool {
	switch r := m.(type) {
	case *pb.RangeRequest:
		return false
	case *pb.TxnRequest:
		return !check.ReadOnly(r)
	}
	return true
}
