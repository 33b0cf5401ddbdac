package admission

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/internal/room"
)

// Request is what one call holds: memory, and a turn. End releases all of it. Set Control before
// using a Request, and do not use it concurrently.
type Request struct {
	*Control
	// Copies is how many times the response is in memory before the client has it. Zero means once.
	Copies int64
	// Body is the memory of the request and Response that of the response. Each of them, and Turn,
	// may be nil. A caller that takes one over sets the field to nil.
	Body, Response *room.Answer
	Turn           *Turn
	// Throttled is how long the request has waited for rate limits and for Concurrency.
	Throttled time.Duration

	// Short is set for unary calls, whose memory counts only against other calls.
	Short bool
	// Flow is the call's connection in the queue for request memory. It may be nil.
	Flow *room.Flow

	// charged is the number of bytes that Charge has charged. forCall is the short-lived part.
	charged, forCall int64
	flight           flight
}

type requestKey struct{}

// With returns a context that carries the Request of its call.
func With(ctx context.Context, r *Request) context.Context {
	return context.WithValue(ctx, requestKey{}, r)
}

// Of returns the Request of a context, or nil.
func Of(ctx context.Context) *Request {
	r, _ := ctx.Value(requestKey{}).(*Request)
	return r
}

// Charge passes the stage ClientMemory.
func (r *Request) Charge(ctx context.Context, bytes int64, use room.Use) error {
	if ClientMemory.Exempt(ctx, nil) {
		r.Memory.Sessions.Add(bytes)
	} else if err := r.Memory.Sessions.Charge(bytes, use); err != nil {
		return err
	}
	if r.charged += bytes; r.Short && use == room.ForCall {
		r.forCall += bytes
		r.Memory.Sessions.MarkCalls(bytes)
	}
	return nil
}

// Holder calls wait, and charges what a request occupies meanwhile.
type Holder func(ctx context.Context, wait func(context.Context) error) error

// ReserveBody passes the stage RequestMemory. holder may be nil.
func (r *Request) ReserveBody(ctx context.Context, bytes int64, holder Holder) (err error) {
	r.Body, err = r.reserve(ctx, RequestMemory, r.Memory.Requests, r.Flow, bytes, holder)
	return err
}

// ReserveResponse passes the stage ResponseMemory, for a response that needs a fixed amount.
func (r *Request) ReserveResponse(ctx context.Context, bytes int64) (err error) {
	r.Response, err = r.reserve(ctx, ResponseMemory, r.Responses, nil, bytes, nil)
	return err
}

// AwaitUnread passes the stage UnreadResponses. It waits for a reservation that it does not need,
// because waiting triggers the eviction of clients that do not read.
func (r *Request) AwaitUnread(ctx context.Context) error {
	const probeBytes = 2 << 20
	if !r.Responses.Overdrawn() || UnreadResponses.Exempt(ctx, nil) {
		return nil
	}
	probe, err := r.reserve(ctx, UnreadResponses, r.Responses, nil, probeBytes, nil)
	probe.Release()
	return err
}

func (r *Request) reserve(ctx context.Context, s Stage, from *room.Share, flow *room.Flow, bytes int64, holder Holder) (*room.Answer, error) {
	a, queue := from.Reserve(bytes, flow)
	if a != nil {
		return a, nil
	}
	wait := func(ctx context.Context) (err error) {
		a, err = queue(ctx)
		return err
	}
	err := r.Tenant.wait(ctx, s, func(ctx context.Context) error {
		if holder != nil {
			return holder(ctx, wait)
		}
		return wait(ctx)
	})
	return a, err
}

// Await exchanges the request's turn, if it has one, for a turn at a stage. See Tenant.Await.
func (r *Request) Await(ctx context.Context, s Stage, cost int64) (err error) {
	r.Turn.Release()
	r.Turn, err = r.Tenant.Await(ctx, s, cost)
	return err
}

// End releases all that the request holds.
func (r *Request) End() {
	r.Turn.Release()
	r.Body.Release()
	r.Response.Release()
	if r.charged != 0 {
		r.Memory.Sessions.Add(-r.charged)
		r.Memory.Sessions.MarkCalls(-r.forCall)
	}
	r.Turn, r.Body, r.Response, r.charged, r.forCall = nil, nil, nil, 0, 0
}
