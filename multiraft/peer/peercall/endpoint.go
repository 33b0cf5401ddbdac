package peercall

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/peerframe"
)

const (
	// maxCalls limits how many calls from other members are served at a time.
	maxCalls = 64
	// maxMethod limits the length of a method name, in bytes.
	maxMethod = 256
)

// Endpoint makes calls to other members and serves their calls. It is safe for concurrent use.
type Endpoint struct {
	send  func(to uint64, frame []byte) error
	slots chan struct{}
	// services are the services that other members can call.
	services []service
	// notified maps methods to the handlers of their notifications.
	notified map[string]func(uint64)

	mu struct {
		sync.Mutex
		last    uint64
		waiting map[uint64]*pendingCall
		closed  bool
	}
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

type service struct {
	desc *grpc.ServiceDesc
	impl any
}

// pendingCall is a call that waits for its reply.
type pendingCall struct {
	to   uint64
	done chan callReply
}

type callReply struct {
	code    codes.Code
	payload []byte // the response, or the text of the error
}

// New returns an Endpoint that sends its frames with send.
func New(send func(to uint64, frame []byte) error) *Endpoint {
	c := &Endpoint{send: send, slots: make(chan struct{}, maxCalls), notified: map[string]func(uint64){}}
	// Call IDs start at a random number, so that a late reply to a call from before this member's
	// restart matches no new call.
	c.mu.last = rand.Uint64()
	c.mu.waiting = map[uint64]*pendingCall{}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// RegisterService makes a service's unary methods callable by other members. Call it before frames
// arrive.
func (c *Endpoint) RegisterService(desc *grpc.ServiceDesc, impl any) {
	c.services = append(c.services, service{desc, impl})
}

// Serves reports whether a service is registered.
func (c *Endpoint) Serves(name string) bool {
	return slices.ContainsFunc(c.services, func(s service) bool { return s.desc.ServiceName == name })
}

// Close cancels all calls and waits for the running handlers.
func (c *Endpoint) Close() {
	c.mu.Lock()
	c.mu.closed = true
	c.mu.Unlock()
	c.cancel()
	c.wg.Wait()
}

// To returns a connection to another member, for use with generated gRPC clients.
func (c *Endpoint) To(member uint64) grpc.ClientConnInterface { return callConn{c, member} }

type callConn struct {
	c  *Endpoint
	to uint64
}

var errNoStreams = errors.New("calls between members have no streams")

// NewStream implements grpc.ClientConnInterface.
func (callConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errNoStreams
}

// Invoke implements grpc.ClientConnInterface.
func (conn callConn) Invoke(ctx context.Context, method string, args, reply any, _ ...grpc.CallOption) error {
	request, ok := args.(proto.Message)
	response, isMessage := reply.(proto.Message)
	if !ok || !isMessage {
		return fmt.Errorf("call of %s with a %T for a %T", method, args, reply)
	}
	payload, err := proto.Marshal(request)
	if err != nil {
		return fmt.Errorf("encode the call of %s: %w", method, err)
	}
	c := conn.c
	p := &pendingCall{to: conn.to, done: make(chan callReply, 1)}
	c.mu.Lock()
	c.mu.last++
	id := c.mu.last
	c.mu.waiting[id] = p
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.mu.waiting, id)
		c.mu.Unlock()
	}()
	if err := c.send(conn.to, requestFrame(id, method, payload)); err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	select {
	case r := <-p.done:
		if r.code != codes.OK {
			return status.Error(r.code, string(r.payload))
		}
		return proto.Unmarshal(r.payload, response)
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-c.ctx.Done():
		return status.Error(codes.Unavailable, "the member is shutting down")
	}
}

func requestFrame(id uint64, method string, payload []byte) []byte {
	frame := binary.AppendUvarint([]byte{peerframe.CallRequest}, id)
	frame = binary.AppendUvarint(frame, uint64(len(method)))
	return append(append(frame, method...), payload...)
}

// Notify sends a notification, which is a call without a payload or a reply. It does not block, and
// the notification may be lost. A member that has no handler for the method ignores it.
func (c *Endpoint) Notify(to uint64, method string) {
	_ = c.send(to, requestFrame(0, method, nil)) // no call has the ID 0, so any reply is dropped
}

// OnNotify sets the handler for a method's notifications. The handler must not block. Call OnNotify
// before the first frame arrives.
func (c *Endpoint) OnNotify(method string, handle func(from uint64)) { c.notified[method] = handle }

// Prefer returns a connection that calls the given methods through the Endpoint, and all other
// methods through fallback.
func (c *Endpoint) Prefer(member uint64, fallback grpc.ClientConnInterface, methods ...string) grpc.ClientConnInterface {
	return preferringConn{fallback, callConn{c, member}, methods}
}

type preferringConn struct {
	grpc.ClientConnInterface
	calls   callConn
	methods []string
}

// Invoke implements grpc.ClientConnInterface.
func (c preferringConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	if slices.Contains(c.methods, method) {
		return c.calls.Invoke(ctx, method, args, reply)
	}
	return c.ClientConnInterface.Invoke(ctx, method, args, reply, opts...)
}

// PeerDown ends the calls to a member whose connection was lost.
func (c *Endpoint) PeerDown(member uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, p := range c.mu.waiting {
		if p.to == member {
			delete(c.mu.waiting, id)
			p.done <- callReply{codes.Unavailable, []byte("the connection was lost")}
		}
	}
}

var errCallFrame = errors.New("malformed call")

// Handle processes a frame of kind CallRequest or CallReply. The connection's reader calls it, so
// it does not block. The frame is valid only during the call.
func (c *Endpoint) Handle(from uint64, frame []byte) error {
	id, n := binary.Uvarint(frame[1:])
	if n <= 0 {
		return errCallFrame
	}
	rest := frame[1+n:]
	if frame[0] == peerframe.CallReply {
		if len(rest) == 0 {
			return errCallFrame
		}
		c.replied(from, id, callReply{codes.Code(rest[0]), append([]byte(nil), rest[1:]...)})
		return nil
	}
	size, n := binary.Uvarint(rest)
	if n <= 0 || size > maxMethod || uint64(len(rest)-n) < size {
		return errCallFrame
	}
	method, payload := string(rest[n:n+int(size)]), append([]byte(nil), rest[n+int(size):]...)
	if handle := c.notified[method]; handle != nil {
		handle(from)
		return nil
	}
	select {
	case c.slots <- struct{}{}:
	default:
		c.reply(from, id, nil, status.Error(codes.ResourceExhausted, "too many concurrent calls from other members"))
		return nil
	}
	if !c.begin() {
		return nil
	}
	go func() {
		defer c.wg.Done()
		defer func() { <-c.slots }()
		response, err := c.dispatch(method, payload)
		c.reply(from, id, response, err)
	}()
	return nil
}

// begin registers a call that Close must wait for. It returns false after Close.
func (c *Endpoint) begin() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.mu.closed {
		c.wg.Add(1)
	}
	return !c.mu.closed
}

// replied completes a call. A late reply is ignored.
func (c *Endpoint) replied(from, id uint64, r callReply) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.mu.waiting[id]; p != nil && p.to == from {
		delete(c.mu.waiting, id)
		p.done <- r
	}
}

func (c *Endpoint) dispatch(method string, payload []byte) (any, error) {
	for _, s := range c.services {
		for i := range s.desc.Methods {
			m := &s.desc.Methods[i]
			if method != "/"+s.desc.ServiceName+"/"+m.MethodName {
				continue
			}
			return m.Handler(s.impl, c.ctx, func(into any) error {
				message, ok := into.(proto.Message)
				if !ok {
					return status.Errorf(codes.Internal, "a request that is a %T", into)
				}
				if err := proto.Unmarshal(payload, message); err != nil {
					return status.Error(codes.InvalidArgument, err.Error())
				}
				return nil
			}, nil)
		}
	}
	return nil, status.Errorf(codes.Unimplemented, "unknown method %q", method)
}

func (c *Endpoint) reply(to, id uint64, response any, err error) {
	var payload []byte
	if err == nil {
		message, _ := response.(proto.Message)
		payload, err = proto.Marshal(message)
	}
	s := status.Convert(err)
	if s.Code() != codes.OK {
		payload = []byte(s.Message())
	}
	frame := append(binary.AppendUvarint([]byte{peerframe.CallReply}, id), byte(s.Code()))
	// The error is ignored. If the connection is lost, PeerDown ends the call on the calling
	// member.
	_ = c.send(to, append(frame, payload...))
}
