package admission

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/check"
	"github.com/kvd-io/kvd/api/limit"
	"github.com/kvd-io/kvd/internal/room"
)

const (
	// LargeMessage is the size from which a request or a message of a stream needs a turn.
	LargeMessage = 32 << 10
	// largeRead is how much a request may read, in bytes of memory, before it needs a turn.
	largeRead = 256 << 10
)

// errNoTurn ends an attempt that turns out to be large while no turn is free.
var errNoTurn = status.Error(codes.ResourceExhausted, "kvd: the request is large and has to wait for its turn")

// Execute passes a request for keys, of size bytes, through the stages from RateLimit on. run
// executes the request and returns the size of its response. It is called again if an attempt had
// to be discarded. After a success, Response is set if the response holds memory.
func (r *Request) Execute(ctx context.Context, m proto.Message, size int, run func(context.Context) (int64, error)) (err error) {
	var bill limit.Bill
	if !r.Limiter.None() {
		began := time.Now()
		bill, err = r.Limit(ctx, m, size, limit.Patience)
		if r.Throttled += time.Since(began); err != nil {
			return err
		}
	}
	// The results of an earlier call are obsolete if authentication was enabled meanwhile.
	r.Response.Release()
	r.Response = nil
	if r.Tenant != nil {
		r.flight.begin(r.Tenant, size < LargeMessage)
		defer func() { r.flight.end(mayWrite(m), err == nil) }()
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
		r.Turn.Release()
		r.Turn = nil
		if err = r.prepareRetry(ctx, err); err != nil {
			return err
		}
	}
}

// awaitTurn waits for the turn that the request needs, as far as its size is known.
func (r *Request) awaitTurn(ctx context.Context, m proto.Message, size int) error {
	switch {
	case r.Tenant == nil:
	case !r.flight.small.Load():
		stage, cost := largeStage(m, size)
		return r.Await(ctx, stage, cost)
	case r.flight.crowded && !Concurrency.Exempt(ctx, m):
		defer func(began time.Time) { r.Throttled += time.Since(began) }(time.Now())
		return r.Await(ctx, Concurrency, 1)
	}
	return nil
}

// largeStage returns the stage of a large request, and the cost of its turn.
func largeStage(m proto.Message, size int) (Stage, int64) {
	switch {
	case !mayWrite(m):
		return LargeRead, 1
	case size < LargeMessage: // it is large because of what it reads
		return LargeWrite, narrowBytes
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
		ctx = room.With(ctx, r.Response)
	default:
		read = r.newReading(m, size)
		ctx = room.With(ctx, read)
	}
	responseSize, err := run(ctx)
	if err == nil && r.Tenant != nil && responseSize >= largeRead {
		// A single value, or another member's response, is not counted while it is read.
		if r.flight.large(); !mayWrite(m) {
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
	if err != nil || (r.Response == nil && responseSize < room.Step) {
		return responseSize, err
	}
	if r.Response == nil {
		r.Response = r.newResponse(m)
	}
	holds, err := r.Response.Complete(responseSize, (responseSize >= room.Step || r.Tenant != nil) && mayWrite(m))
	if err == nil && !holds {
		r.Response = nil
	}
	return responseSize, err
}

func (r *Request) newResponse(m proto.Message) *room.Answer {
	a := r.Responses.Copies(max(r.Copies, 1))
	a.Urgent = r.Tenant != nil && mayWrite(m)
	return a
}

func (r *Request) newReading(m proto.Message, size int) *reading {
	read := &reading{flight: &r.flight, memory: r.Response, hasTurn: r.Turn != nil && r.Turn.stage != Concurrency}
	read.stage, read.cost = largeStage(m, size)
	return read
}

// prepareRetry releases the memory of an attempt that has failed. It returns nil if the request
// should run again, after waiting for memory if the attempt lacked it.
func (r *Request) prepareRetry(ctx context.Context, cause error) (err error) {
	failed := r.Response
	if r.Response = nil; failed != nil && failed.Lacked(cause) {
		// A response that fits is never rejected, however long the responses before it take.
		defer r.Tenant.countWait(ResponseMemory, time.Now())()
		r.Response, err = failed.Again(ctx, cause)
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

// reading is the room.Taker of one attempt of a tenant's request. It takes a turn as soon as the
// request turns out to be large.
type reading struct {
	flight *flight
	// memory may be nil.
	memory *room.Answer
	// stage and cost describe the turn that a large request needs.
	stage Stage
	cost  int64

	mu sync.Mutex
	// work is the number of bytes that were read, and paced the part of them that needs a turn.
	work, paced int64
	// hasTurn is set if the request had a turn before the attempt, or has taken turn.
	hasTurn, ended bool
	turn           *Turn
}

// Take implements room.Taker.
func (g *reading) Take(s room.Size) error {
	if g.memory == nil { // on a shard's owner: the gateway takes turns for the keys that it receives
		return g.count(max(s.Kept, 0)+s.Skipped, s.Skipped)
	}
	work := max(s.Kept, 0) + s.Skipped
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
	needsTurn := large && g.paced >= largeRead && paced > 0 && !g.hasTurn
	if needsTurn {
		g.turn = g.flight.tenant.try(g.stage, g.cost)
		g.hasTurn, needsTurn = g.turn != nil, g.turn == nil
	}
	g.mu.Unlock()
	if needsTurn {
		return errNoTurn
	}
	if large {
		runtime.Gosched() // otherwise small requests wait for this goroutine's whole time slice
	}
	return nil
}

// end returns the turn that the attempt has taken, or nil. g may be nil.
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
