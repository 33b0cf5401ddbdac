package api

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"path"
	"strconv"
	"sync/atomic"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/protoutil"
)

const (
	// gatewayCallHeader is the gRPC header that links a call from the JSON gateway to the HTTP
	// request that caused it.
	gatewayCallHeader = "kvd-gateway-call"
	// gatewayCopies is the memory that a response needs in the JSON gateway, as a multiple of its
	// size. The gateway holds the received bytes, the decoded message, and the JSON text in a
	// growing buffer.
	gatewayCopies = 6
	// bodyCopies is the memory that the body of an HTTP request needs, as a multiple of its size.
	bodyCopies = 3
	// writeStep is the maximum number of bytes per write to a client. Progress is recorded after
	// each write, so that a slow client is not mistaken for a stalled one.
	writeStep = 128 << 10
)

// longCalls holds the last path segment of the JSON gateway's calls that can last indefinitely.
var longCalls = map[string]bool{"watch": true, "keepalive": true, "lock": true, "campaign": true, "observe": true}

// httpCall wraps the ResponseWriter of one HTTP request to a tenant, and tracks the memory that the
// request uses.
type httpCall struct {
	http.ResponseWriter
	memory *tenantMemory
	// ctx ends with the request.
	ctx context.Context
	// id identifies a request to the JSON gateway in the gRPC calls that the gateway makes for it.
	// It is empty for other HTTP requests.
	id string
	// conn is the connection of an HTTP/1 request. It is nil for HTTP/2, whose requests share one.
	conn   *trackedConn
	abort  func()
	body   *memlimit.Hold
	sender *memlimit.Sender
	// response is the memory reservation of a large response that passes through the JSON gateway,
	// or nil. It is released when the HTTP request ends.
	response atomic.Pointer[memlimit.Reservation]
	written  atomic.Int64
	// reserved is the memory reservation for a large request body and for the gRPC request that is
	// built from it, or nil.
	reserved *memlimit.Reservation
	// turn is the concurrency slot that the JSON gateway holds while it parses a large request or
	// encodes a large response.
	turn atomic.Pointer[admission.Turn]
}

type httpCallKey struct{}

// httpCallOf returns the HTTP request that carries a tenant's gRPC call, or nil.
func httpCallOf(ctx context.Context) *httpCall {
	call, _ := ctx.Value(httpCallKey{}).(*httpCall)
	return call
}

// copiesOf returns the memory that a call's response needs while it is being sent, as a multiple of
// the response's size.
func copiesOf(ctx context.Context) int64 {
	if call := httpCallOf(ctx); call != nil && call.id != "" {
		return gatewayCopies
	}
	return 1
}

// serveHTTP wraps an HTTP handler so that each request counts against the tenant's memory budget
// and, depending on the route, against its traffic limit.
func (m *tenantMemory) serveHTTP(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		cost := m.features.routeCosts[firstSegment(r.URL.Path)]
		bill := m.admit.Traffic(0)
		if cost == feature.Essential && bill.Overdrawn() {
			m.admit.Tenant.Rejected(admission.Traffic)
			http.Error(w, "kvd: too many requests: the tenant has exceeded its limit --traffic", http.StatusTooManyRequests)
			return
		}
		held := &admission.Request{Control: m.admit, Short: cost == feature.ByHandler && !longCalls[path.Base(r.URL.Path)]}
		defer held.End()
		if err := held.Charge(r.Context(), streamBytes+headerBytes(r.Header)+int64(len(r.RequestURI)), memlimit.ForCall); err != nil {
			rejectHTTP(w, r, err)
			return
		}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		c := &httpCall{ResponseWriter: w, memory: m, ctx: ctx, abort: cancel, body: m.Sessions.Hold()}
		defer c.body.Release()
		if addr, ok := ctx.Value(http.LocalAddrContextKey).(trackedAddr); ok {
			c.abort = addr.conn.abort
			if r.ProtoMajor == 1 {
				c.conn = addr.conn
			} else {
				addr.conn.backlog.readAhead.Store(handlerReadAhead)
			}
		}
		c.sender = m.Sender(c.abort)
		defer c.sender.Close()
		if cost == feature.ByHandler {
			c.id = strconv.FormatUint(m.lastCall.Add(1), 10)
			m.gatewayCalls.Store(c.id, c)
			defer m.gatewayCalls.Delete(c.id)
			ctx = metadata.AppendToOutgoingContext(ctx, gatewayCallHeader, c.id)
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

// keepTurn transfers ownership of r's concurrency slot to this HTTP call. The call holds the slot
// until the JSON gateway has parsed the request, or begins to write the response.
func (c *httpCall) keepTurn(r *admission.Request) {
	c.turn.Swap(r.Turn).Release()
	r.Turn = nil
	if c.ctx.Err() != nil {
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
	w.WriteHeader(runtime.HTTPStatusFromCode(s.Code()))
	_ = json.NewEncoder(w).Encode(map[string]any{"code": int(s.Code()), "message": s.Message()}) // the client may be gone
}

func (c *httpCall) chargeBody(bytes int64) error {
	use := memlimit.ForCall
	if bytes > smallBytes {
		use = memlimit.ForConnection
	}
	return c.body.Grow(bodyCopies*bytes, use)
}

// consumed is called when a stream has decoded a message of the given size from the request body.
// It releases the memory that was charged for that part of the body.
func (c *httpCall) consumed(size int64) {
	const prefix = 5 // of each gRPC message
	if c.id != "" {  // the gateway reads one message at a time
		c.body.Set(0)
		c.reserved.Release()
	} else {
		c.body.Shrink(bodyCopies * (size + prefix))
	}
}

// write writes p to the client, and counts p against the tenant's memory budget in the meantime. It
// records the progress of the write, so that a client that has stopped reading can be detected.
func (c *httpCall) write(to io.Writer, p []byte) (int, error) {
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
	if c.conn == nil {
		return writeInSteps(to, p, progress)
	}
	// Each write becomes one HTTP/1 chunk, and a chunk must hold a whole message of a stream. So
	// the connection, which is below the chunked encoding, divides the write.
	c.conn.progress.Store(&progress)
	defer c.conn.progress.Store(nil)
	return to.Write(p)
}

// writeInSteps writes p in parts of writeStep bytes, and calls progress between them.
func writeInSteps(to io.Writer, p []byte, progress func()) (n int, err error) {
	for {
		part, err := to.Write(p[n:min(n+writeStep, len(p))])
		if n += part; err != nil || n == len(p) {
			return n, err
		}
		progress()
	}
}

// Write implements http.ResponseWriter.
func (c *httpCall) Write(p []byte) (int, error) { return c.write(c.ResponseWriter, p) }

// Flush implements http.Flusher.
func (c *httpCall) Flush() { _ = http.NewResponseController(c.ResponseWriter).Flush() }

// Unwrap returns the underlying ResponseWriter, for http.ResponseController.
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

func (b chargedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		if err := b.call.chargeBody(int64(n)); err != nil {
			return 0, err
		}
	}
	return n, err
}

type chargedSocket struct {
	net.Conn
	call *httpCall
}

func (s chargedSocket) Read(p []byte) (int, error)  { return chargedBody{s.Conn, s.call}.Read(p) }
func (s chargedSocket) Write(p []byte) (int, error) { return s.call.write(s.Conn, p) }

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
	start, err := mem.ReadAll(io.LimitReader(r.Body, limit), protoutil.BufferPool)
	defer start.Free() // the reader below has its own references
	if err != nil {
		return 0, status.Errorf(codes.InvalidArgument, "kvd: cannot read the request: %v", err)
	}
	r.Body = io.NopCloser(io.MultiReader(start.Reader(), r.Body))
	return int64(start.Len()), nil
}
