package api

import (
	"io"
	"net/http"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/internal/admission"
	"github.com/kvd-io/kvd/internal/admission/memlimit"
	"github.com/kvd-io/kvd/internal/net/buffers"
)

// receive counts the request body against the tenant's memory budget. A large JSON body also needs
// a concurrency slot for parsing. receive reads such a body before it waits for the slot, so that a
// slow client cannot keep the slot occupied.
func (c *httpCall) receive(r *http.Request, held *admission.Request) (err error) {
	if isGRPC(r) && c.memory.unary[r.URL.Path] {
		return nil // unaryCall.decode charges the request, as on a gRPC connection
	}
	size, limit := r.ContentLength, gateway.Factor*c.memory.maxMessage
	if r.ProtoMajor == 2 && !isGRPC(r) && (size < 0 || size > smallBytes) {
		// net/http buffers up to one window of a body that is not being read. For a gRPC stream,
		// that buffer fills only after handlerReadAhead bytes, whose bodyCopies cover it.
		window := int64(tenantWindow)
		if size > 0 {
			window = min(size, window)
		}
		if err := held.Charge(c.ctx, window, memlimit.ForCall); err != nil {
			return err
		}
	}
	mayWait := c.id != "" // only requests to the JSON gateway wait here
	if size < 0 && held.Short && mayWait {
		// Read the start of a body of unknown length. Unless it is small, assume the largest size.
		if size, err = bufferBody(r, admission.LargeMessage); err != nil {
			return err
		}
		if size == admission.LargeMessage {
			size = limit
		}
	}
	switch {
	case size < 0 || size > limit:
		r.Body = chargedBody{r.Body, c}
		return nil
	case size == limit && r.ContentLength < 0:
		err = held.ReserveBody(c.ctx, size, nil) // until the real size is known
	case mayWait && (size >= admission.LargeMessage || (size > smallBytes && held.Short)):
		err = held.ReserveBody(c.ctx, (bodyCopies+2)*size, nil)
	case size < admission.LargeMessage && held.Short:
		return held.Charge(c.ctx, bodyCopies*size, memlimit.ForCall)
	default:
		err = c.chargeBody(size)
	}
	if c.reserved = held.Body; c.reserved != nil {
		c.reserved.Sending(c.abort)
	} else if err != nil || size < admission.LargeMessage || c.id == "" {
		return err
	}
	// The extra byte lets the gateway detect a body of unknown length that is too large.
	if r.ContentLength, err = bufferBody(r, size+1); err != nil {
		return err
	}
	if c.reserved != nil {
		c.reserved.Resize((bodyCopies + 2) * r.ContentLength)
	}
	if size >= admission.LargeMessage {
		err = held.Await(c.ctx, admission.LargeWrite, r.ContentLength)
		c.keepTurn(held)
	}
	return err
}

// bufferBody reads up to limit bytes of a request's body into pooled memory, and returns their
// number. r.Body still returns the whole body afterward. The HTTP server closes the original body.
func bufferBody(r *http.Request, limit int64) (int64, error) {
	start, err := mem.ReadAll(io.LimitReader(r.Body, limit), buffers.Pool)
	defer start.Free() // the reader below has its own references
	if err != nil {
		return 0, status.Errorf(codes.InvalidArgument, "kvd: cannot read the request: %v", err)
	}
	r.Body = io.NopCloser(io.MultiReader(start.Reader(), r.Body))
	return int64(start.Len()), nil
}
