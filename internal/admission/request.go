package admission

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/admission/memlimit"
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
	Body, Response *memlimit.Answer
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
	if r.charged += bytes; r.Short && use == memlimit.ForCall {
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

func (r *Request) reserve(ctx context.Context, s Stage, from *memlimit.Share, flow *memlimit.Flow, bytes int64, holder Holder) (*memlimit.Answer, error) {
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
