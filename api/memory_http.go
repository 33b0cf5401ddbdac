package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"io"
	"math"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/feature/admission"
	"github.com/kvd-io/kvd/internal/room"
)

const (
	// gatewayCallHeader tells the gRPC server which HTTP request a call of the gateway belongs to.
	gatewayCallHeader = "kvd-gateway-call"
	// gatewayCopies is the memory that a response takes on its way through the gateway, as a
	// multiple of its size: received, decoded, and encoded as JSON in a growing buffer.
	gatewayCopies = 6
	// bodyCopies is the same for the body of an HTTP request.
	bodyCopies = 3
	// writeStep is how much is written to a client between two reports of progress.
	writeStep = 128 << 10
)

// httpCall is the memory of one HTTP request to a tenant, and its ResponseWriter.
type httpCall struct {
	http.ResponseWriter
	memory *tenantMemory
	// ctx ends with the request.
	ctx context.Context
	// id is set for requests to the JSON gateway.
	id     string
	abort  func()
	body   *room.Hold
	sender *room.Sender
	// response is set once the gateway has a large response, which holds memory until the request
	// ends.
	response atomic.Pointer[room.Answer]
	written  atomic.Int64
	// reserved is the memory of a large body and of the gRPC request that is made from it, or nil.
	reserved *room.Answer
	// turn is held while the gateway parses a large request or encodes a large response.
	turn atomic.Pointer[admission.Turn]
}

type httpCallKey struct{}

// httpCallOf returns the HTTP request that carries a tenant's gRPC call, or nil.
func httpCallOf(ctx context.Context) *httpCall {
	call, _ := ctx.Value(httpCallKey{}).(*httpCall)
	return call
}

// copiesOf returns how many times the response to a call is in memory before the client has it.
func copiesOf(ctx context.Context) int64 {
	if call := httpCallOf(ctx); call != nil && call.id != "" {
		return gatewayCopies
	}
	return 1
}

// serveHTTP charges a tenant for the requests that next serves, according to the route's cost.
func (m *tenantMemory) serveHTTP(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		cost := m.features.routeCosts[firstSegment(r.URL.Path)]
		bill := m.admit.Traffic(0)
		if cost == feature.Essential && bill.Overdrawn() {
			m.admit.Tenant.Rejected(admission.Traffic)
			http.Error(w, "kvd: too many requests: the tenant has exceeded its limit --traffic", http.StatusTooManyRequests)
			return
		}
		held := &admission.Request{Control: m.admit}
		defer held.End()
		if err := held.Charge(r.Context(), streamBytes+headerBytes(r.Header)+int64(len(r.RequestURI)), room.ForCall); err != nil {
			rejectHTTP(w, r, err)
			return
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		c := &httpCall{ResponseWriter: w, memory: m, ctx: ctx, abort: cancel, body: m.Sessions.Hold()}
		defer c.body.Release()
		if addr, ok := ctx.Value(http.LocalAddrContextKey).(trackedAddr); ok {
			c.abort = addr.conn.abort
		}
		c.sender = m.Sender(c.abort)
		defer c.sender.Close()
		if cost == feature.ByHandler {
			c.id = strconv.FormatUint(m.lastCall.Add(1), 10)
			m.gatewayCalls.Store(c.id, c)
			defer m.gatewayCalls.Delete(c.id)
		}
		r = r.WithContext(context.WithValue(ctx, httpCallKey{}, c))
		context.AfterFunc(ctx, c.endTurn)
		if err := c.receive(r, held); err != nil {
			rejectHTTP(w, r, err)
			return
		}
		next.ServeHTTP(c, r)
		if cost == feature.Essential {
			bill.Read(int(c.written.Load()))
		}
	})
}

// receive charges the body of a request. It reads a large JSON body and then waits for a turn, so
// that the turn covers the parsing and does not depend on the client.
func (c *httpCall) receive(r *http.Request, held *admission.Request) error {
	size := r.ContentLength
	large := size >= admission.LargeMessage && c.id != ""
	switch {
	case size < 0 || size > gateway.Factor*c.memory.maxMessage:
		r.Body = chargedBody{r.Body, c}
		return nil
	case !large || r.ProtoMajor > 1: // a waiting HTTP/2 body would use up the connection's window
		if err := c.chargeBody(size); err != nil || !large {
			return err
		}
	default:
		if err := held.ReserveBody(c.ctx, (bodyCopies+2)*size, nil); err != nil {
			return err
		}
		c.reserved = held.Body
		c.reserved.Sending(c.abort)
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(r.Body, body); err != nil {
		return status.Errorf(codes.InvalidArgument, "kvd: cannot read the request: %v", err)
	}
	if c.reserved != nil {
		c.reserved.Idle()
	}
	r.Body = io.NopCloser(io.MultiReader(bytes.NewReader(body))) // MultiReader drops the body at its end
	err := held.Await(c.ctx, admission.LargeWrite, size)
	c.keepTurn(held)
	return err
}

// keepTurn takes over the turn of a request, until the gateway has finished its step.
func (c *httpCall) keepTurn(r *admission.Request) {
	c.turn.Swap(r.Turn).Release()
	if r.Turn = nil; c.ctx.Err() != nil {
		c.endTurn()
	}
}

func (c *httpCall) endTurn() { c.turn.Swap(nil).Release() }

// rejectHTTP sends a gRPC error in the form that the client expects.
func rejectHTTP(w http.ResponseWriter, r *http.Request, err error) {
	s := status.Convert(err)
	if isGRPC(r) {
		w.Header().Set("Content-Type", "application/grpc")
		w.Header().Set("Grpc-Status", strconv.Itoa(int(s.Code())))
		w.Header().Set("Grpc-Message", s.Message())
		return
	}
	w.Header().Set("Content-Type", "application/json")
	code := http.StatusTooManyRequests
	if s.Code() == codes.InvalidArgument {
		code = http.StatusBadRequest
	}
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(map[string]any{"code": int(s.Code()), "message": s.Message()}) // the client may be gone
}

func (c *httpCall) chargeBody(bytes int64) error {
	use := room.ForCall
	if bytes > smallBytes {
		use = room.ForConnection
	}
	return c.body.Grow(bodyCopies*bytes, use)
}

// consumed releases the part of the body that a stream has received as a message of some size.
func (c *httpCall) consumed(size int64) {
	const prefix = 5 // of each gRPC message
	if c.id != "" {  // the gateway reads one message at a time
		c.body.Shrink(math.MaxInt64)
		c.reserved.Release()
	} else {
		c.body.Shrink(bodyCopies * (size + prefix))
	}
}

func (c *httpCall) read(from io.Reader, p []byte) (int, error) {
	n, err := from.Read(p)
	if n > 0 {
		if err := c.chargeBody(int64(n)); err != nil {
			return 0, err
		}
	}
	return n, err
}

// write holds memory for p, and records whether the client reads.
func (c *httpCall) write(to io.Writer, p []byte) (n int, err error) {
	c.endTurn()
	c.written.Add(int64(len(p)))
	progress := c.sender.Progress
	if a := c.response.Load(); a != nil {
		a.Sending(c.abort)
		progress = a.Progress
	} else {
		bytes := 2 * int64(len(p)) // the message and its JSON
		c.memory.Events.Add(bytes)
		defer c.memory.Events.Add(-bytes)
		c.sender.Begin()
		defer c.sender.End()
	}
	for len(p)-n > writeStep {
		part, err := to.Write(p[n : n+writeStep])
		if n += part; err != nil {
			return n, err
		}
		progress()
	}
	part, err := to.Write(p[n:])
	return n + part, err
}

// Write implements http.ResponseWriter.
func (c *httpCall) Write(p []byte) (int, error) { return c.write(c.ResponseWriter, p) }

// Flush implements http.Flusher.
func (c *httpCall) Flush() { _ = http.NewResponseController(c.ResponseWriter).Flush() }

// Unwrap serves http.ResponseController.
func (c *httpCall) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// Hijack implements http.Hijacker, for WebSockets.
func (c *httpCall) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(c.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	return chargedSocket{conn, c}, buffered, nil
}

type chargedBody struct {
	io.ReadCloser
	call *httpCall
}

func (b chargedBody) Read(p []byte) (int, error) { return b.call.read(b.ReadCloser, p) }

type chargedSocket struct {
	net.Conn
	call *httpCall
}

func (s chargedSocket) Read(p []byte) (int, error)  { return s.call.read(s.Conn, p) }
func (s chargedSocket) Write(p []byte) (int, error) { return s.call.write(s.Conn, p) }

// tenantGatewayOptions make the gateway name the HTTP request of each call, and keep it from
// buffering what a client has not read.
func tenantGatewayOptions() []grpc.DialOption {
	named := func(ctx context.Context) context.Context {
		if call := httpCallOf(ctx); call != nil {
			call.endTurn() // the request is parsed
			return metadata.AppendToOutgoingContext(ctx, gatewayCallHeader, call.id)
		}
		return ctx
	}
	unary := func(ctx context.Context, method string, req, resp any, cc *grpc.ClientConn, next grpc.UnaryInvoker, o ...grpc.CallOption) error {
		return next(named(ctx), method, req, resp, cc, o...)
	}
	stream := func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, o ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return next(named(ctx), desc, cc, method, o...)
	}
	return []grpc.DialOption{
		grpc.WithUnaryInterceptor(unary), grpc.WithStreamInterceptor(stream),
		grpc.WithStaticStreamWindowSize(tenantWindow), grpc.WithStaticConnWindowSize(connWindow),
	}
}
