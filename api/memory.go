package api

import (
	"cmp"
	"container/list"
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/protoutil"
)

// Estimates of the memory that a tenant's clients occupy, including goroutine stacks and buffers.
const (
	connectionBytes = 48 << 10
	callBytes       = 16 << 10
	streamBytes     = 32 << 10
	// waiterBytes is the estimated memory of a call that waits for a lock or an election, including
	// the in-process etcd client that the call uses.
	waiterBytes = 96 << 10
	// listBytes is the memory reserved in advance for a response that contains a list of unknown
	// size.
	listBytes = 1 << 20
	// chunkBytes is the estimated size of one message (chunk) of a stream of keys. It allows for a
	// last value of the default maximum size. decodedChunks is how many chunks a stream keeps in
	// decoded form: the one being sent, and the next. The encoded copy of the chunk being sent is
	// counted separately.
	chunkBytes    = 2 << 20
	decodedChunks = 2
	// responseOverhead is the estimated memory that gRPC needs, in addition to the message, for a
	// response that the client has not read yet.
	responseOverhead = 1 << 10
	// Headers and requests of up to smallBytes are not charged separately, because the fixed charge
	// per call (callBytes) covers them.
	smallBytes = 4 << 10
	// usualTxnBytes covers the decoded operations of a transaction with the default --max-txn-ops,
	// which are not charged separately either.
	usualTxnBytes = 128 << 10
	// maxExpansion is the most memory that one byte of an encoded transaction can take.
	maxExpansion = 128
)

const (
	// tenantWindow is the HTTP/2 flow control window of a tenant's streams. It limits how many
	// bytes a client can send before memory is reserved for its request. gRPC supports no smaller
	// window.
	tenantWindow = 64 << 10
	// handlerReadAhead is how much gRPC buffers in addition for a call through the HTTP server.
	handlerReadAhead = 32 << 10
	// freeReceivers is how many requests of a tenant can be received concurrently without reserving
	// memory first, so that a lightly loaded tenant never waits.
	freeReceivers = 4
)

// tenantMemory counts the memory that a tenant's clients occupy against the tenant's budget,
// according to each method's policy. This file handles connections and unary calls.
type tenantMemory struct {
	*memlimit.Budget
	admit      *admission.Control
	maxMessage int64
	features   *featureSet
	// unary holds the full names of the unary methods. It does not change after registration.
	unary map[string]bool
	// receivers counts the calls that are receiving their request without a memory reservation. The
	// limit is freeReceivers.
	receivers atomic.Int32
	// gatewayCalls maps IDs to the *httpCall of each request that the JSON gateway is serving.
	gatewayCalls sync.Map
	lastCall     atomic.Uint64
}

// admitConn counts a connection against the tenant's memory budget until the connection is closed.
// It returns an error if the budget is used up. m may be nil.
func (m *tenantMemory) admitConn(conn net.Conn) (net.Conn, error) {
	if m == nil {
		return conn, nil
	}
	vouched := clientport.Vouched{Conn: conn, TLS: clientport.State(conn), From: conn.RemoteAddr()}
	if v, ok := conn.(*clientport.Vouched); ok {
		vouched = *v
	}
	if vouched.Administrator {
		m.Sessions.Add(connectionBytes)
	} else if err := m.Sessions.Charge(connectionBytes, memlimit.ForConnection); err != nil {
		return conn, err
	}
	tracked := track(vouched.Conn)
	context.AfterFunc(tracked.ctx, func() { m.Sessions.Add(-connectionBytes) })
	vouched.Conn = tracked
	return &vouched, nil
}

// tap runs before each gRPC call. It counts large headers against the tenant's memory budget. For a
// call from the JSON gateway, it also adds the originating HTTP request to the context.
func (m *tenantMemory) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	if httpCallOf(ctx) != nil {
		return ctx, nil // serveHTTP has charged the headers
	}
	if bytes := headerBytes(info.Header); bytes > smallBytes {
		headers := &admission.Request{Control: m.admit}
		if err := headers.Charge(ctx, bytes, memlimit.ForCall); err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, headers.End)
	}
	if ids := info.Header[gatewayCallHeader]; len(ids) > 0 && connOf(ctx) == nil {
		if call, ok := m.gatewayCalls.Load(ids[len(ids)-1]); ok {
			ctx = context.WithValue(ctx, httpCallKey{}, call)
			httpCallOf(ctx).endTurn() // the gateway has parsed the request
		}
	}
	return ctx, nil
}

func headerBytes(header map[string][]string) (bytes int64) {
	for name, values := range header {
		for _, v := range values {
			bytes += int64(len(name) + len(v) + 32)
		}
	}
	return bytes
}

// chargedRegistrar registers gRPC services with handlers that count each unary call against the
// tenant's memory budget. An interceptor could not do that, because it runs only after the request
// has been received.
type chargedRegistrar struct {
	grpc.ServiceRegistrar
	memory *tenantMemory
}

// RegisterService implements grpc.ServiceRegistrar.
func (r chargedRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	charged := *desc
	charged.Methods = slices.Clone(desc.Methods)
	for i, method := range desc.Methods {
		name := "/" + desc.ServiceName + "/" + method.MethodName
		r.memory.unary[name] = true
		holds := r.memory.features.policies.of(name).Memory
		charged.Methods[i].Handler = func(srv any, ctx context.Context, dec func(any) error, next grpc.UnaryServerInterceptor) (any, error) {
			c := &unaryCall{Request: admission.Request{Control: r.memory.admit, Short: true}, memory: r.memory, holds: holds, ctx: ctx, dec: dec}
			defer c.End()
			resp, err := method.Handler(srv, ctx, c.receive, next)
			if err != nil {
				return nil, err
			}
			return c.respond(resp), nil
		}
	}
	r.ServiceRegistrar.RegisterService(&charged, impl)
}

// unaryCall tracks the memory of one unary call to a tenant.
type unaryCall struct {
	admission.Request
	memory *tenantMemory
	holds  feature.Memory
	ctx    context.Context
	dec    func(any) error
}

// receive counts the call against the tenant's memory budget, and decodes its request.
func (c *unaryCall) receive(req any) error {
	bytes, use := int64(callBytes), memlimit.ForCall
	if c.holds == feature.HoldsWaiter {
		bytes, use = waiterBytes, memlimit.ForConnection
	}
	if err := c.Charge(c.ctx, bytes, use); err != nil {
		return err
	}
	if err := c.decodeBounded(req); err != nil {
		return err
	}
	if ttl, _ := req.(*pb.LeaseTimeToLiveRequest); c.holds == feature.HoldsList && (ttl == nil || ttl.Keys) {
		return c.ReserveResponse(c.ctx, listBytes)
	}
	return c.AwaitUnread(c.ctx)
}

// decodeBounded is like decode. If the request can be much larger in memory than on the wire, it
// charges the difference before it decodes the request.
func (c *unaryCall) decodeBounded(req any) error {
	if kv, ok := req.(*codec.Request); ok {
		return c.decodeKV(kv)
	}
	m, ok := req.(proto.Message)
	if !ok || !protoutil.ExpandsWhenDecoded(m) {
		return c.decode(req)
	}
	var encoded protoutil.EncodedMessage
	if err := c.decode(encoded.Target()); err != nil {
		return err
	}
	if more := encoded.Overhead(m); more > smallBytes {
		if err := c.Charge(c.ctx, more, memlimit.ForCall); err != nil {
			return err
		}
	}
	return encoded.Decode(m)
}

// decodeKV implements decodeBounded for the KV service, without copying the request.
func (c *unaryCall) decodeKV(req *codec.Request) error {
	if _, txn := req.Message.(*pb.TxnRequest); !txn {
		return c.decode(req)
	}
	var rejected error
	req.Admit = func() bool {
		if len(req.Raw) < usualTxnBytes/maxExpansion {
			return true
		}
		if more := protoutil.DecodingOverhead(req.Raw, req.Message); more > usualTxnBytes {
			rejected = c.Charge(c.ctx, more, memlimit.ForCall)
		}
		return rejected == nil
	}
	return cmp.Or(c.decode(req), rejected)
}

// decode receives and decodes the request. The request's size is not known in advance, so decode
// reserves memory for the largest possible request, and adjusts the reservation afterwards.
func (c *unaryCall) decode(req any) error {
	m, conn := c.memory, connOf(c.ctx)
	if call := httpCallOf(c.ctx); call != nil && call.reserved != nil {
		return c.dec(req) // the HTTP request holds the memory
	}
	if conn != nil {
		c.Flow = &conn.backlog.flow
	}
	if m.receivers.Add(1) <= freeReceivers {
		defer m.receivers.Add(-1)
	} else {
		m.receivers.Add(-1)
		var holder admission.Holder
		if conn != nil && !admission.ClientMemory.Exempt(c.ctx, nil) { // a JSON request is charged for its body
			holder = func(ctx context.Context) (context.Context, func()) { return conn.backlog.join(ctx, &m.Sessions) }
		}
		if err := c.ReserveBody(c.ctx, m.maxMessage, holder); err != nil {
			return err
		}
		c.Body.Sending(abortOf(c.ctx))
	}
	if err := c.dec(req); err != nil {
		return err
	}
	size := int64(messageSize(req))
	if conn != nil {
		conn.backlog.unread.Add(-size)
	}
	// Charge twice the request's size, because it is in memory at least twice: as it was received,
	// and in the Raft log or the send queue to a peer.
	switch waits := size > smallBytes && c.holds == feature.HoldsKeys; {
	case waits && c.Body != nil:
		c.Body.Resize(2 * size)
		return nil
	case waits:
		return c.ReserveBody(c.ctx, 2*size, nil)
	}
	c.Body.Release()
	c.Body = nil
	if size <= smallBytes {
		return nil
	}
	return c.Charge(c.ctx, 2*size, memlimit.ForCall)
}

// respond counts a response against the tenant's memory budget until the response is written. It
// skips large KV responses, which are already counted. Small responses are counted in batches. Each
// connection sums their sizes, and once the sum reaches memlimit.Step bytes, the current response
// is charged for the whole sum.
func (c *unaryCall) respond(resp any) any {
	reply, _ := resp.(*codec.Reply)
	if reply != nil && reply.Sent != nil {
		return resp
	}
	size := int64(messageSize(resp)) + responseOverhead
	switch conn := connOf(c.ctx); {
	case size >= memlimit.Step && reply != nil: // the JSON gateway's HTTP request holds it
		return resp
	case size >= memlimit.Step:
		size *= 2 // the message and its encoding
	case conn == nil || conn.untracked.Add(size) < memlimit.Step:
		return resp
	default:
		size = conn.untracked.Swap(0)
	}
	a := c.Response
	c.Response = nil
	if a == nil {
		a = c.Responses.NewReservation()
	}
	a.Resize(size * copiesOf(c.ctx))
	tracked := &codec.Tracked{Message: resp}
	tracked.Progress, tracked.Sent = hold(c.ctx, a)
	return tracked
}

// backlog accounts for the request bytes that gRPC or net/http has buffered on one connection while
// gRPC calls wait for memory. Neither reveals that amount. A client can send tenantWindow bytes per
// waiting call, but most requests are far smaller. So backlog charges the tenant for the bytes that
// the connection has received but not yet decoded, up to tenantWindow per waiting call.
type backlog struct {
	// unread estimates the bytes that the connection has received but gRPC has not yet decoded. It
	// overestimates, because the bytes of headers and stream messages are never subtracted. So
	// settleLocked caps it at what gRPC can have buffered.
	unread atomic.Int64
	// readAhead is what each waiting call can buffer in addition to its window.
	readAhead atomic.Int64
	// active is true while any call on this connection is waiting for memory.
	active atomic.Bool
	// flow identifies this connection in the queue for memory, which serves connections
	// round-robin.
	flow memlimit.Flow

	mu      sync.Mutex
	account *memlimit.Account
	charged int64
	// waiting holds a context.CancelCauseFunc for each waiting call, in order of arrival.
	waiting list.List
}

// received records bytes that were read from the connection.
func (b *backlog) received(bytes int) {
	b.unread.Add(int64(bytes))
	if b.active.Load() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.settleLocked()
	}
}

// join registers a waiting call until the function leave is called, and meanwhile charges the
// connection's buffered bytes to account. If those bytes do not fit, the returned context is
// canceled with the cause memlimit.ErrExhausted.
func (b *backlog) join(ctx context.Context, account *memlimit.Account) (_ context.Context, leave func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.account = account
	place := b.waiting.PushBack(cancel)
	b.active.Store(true)
	b.settleLocked()
	return ctx, func() {
		cancel(nil)
		b.mu.Lock()
		defer b.mu.Unlock()
		b.waiting.Remove(place)
		b.settleLocked()
	}
}

// settleLocked charges the connection's buffered bytes to the tenant's memory budget. If they do
// not fit, it rejects waiting calls, newest first, until they do. It counts the memory of a
// rejected call as already free, although the call releases that memory only later.
func (b *backlog) settleLocked() {
	for freed := int64(0); ; freed += callBytes {
		windows, unread := int64(b.waiting.Len())*(tenantWindow+b.readAhead.Load()), b.unread.Load()
		// Cap b.unread at the most that gRPC can have buffered. That is one HTTP/2 stream window
		// per waiting call, plus the connection's window for calls whose handlers have not started
		// yet.
		b.unread.Add(min(max(unread, 0), windows+connWindow) - unread)
		more := min(max(unread, 0), windows) - b.charged
		if more <= freed {
			b.account.Add(more)
		} else if err := b.account.Charge(more, memlimit.ForCall); err != nil {
			b.waiting.Remove(b.waiting.Back()).(context.CancelCauseFunc)(err)
			continue
		}
		b.charged += more
		b.account.MarkCalls(more)
		b.active.Store(windows > 0)
		return
	}
}
