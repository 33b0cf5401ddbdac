package simulation

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/archive/store"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
)

// timing says whether an RPC is interrupted before, during or after its execution.
type timing string

const (
	beforeCall timing = "before"
	duringCall timing = "during"
	// afterCall lets the call take effect, and loses the reply.
	afterCall timing = "after"
)

var errInterrupted = status.Error(codes.Unavailable, "the simulator has interrupted the call")

// interruption makes one RPC or storage read of a simulated kvctl command fail. The zero value
// makes nothing fail.
type interruption struct {
	// calls counts down the RPCs, and reads counts down the reads and writes of backup files. The
	// one that brings its counter to zero fails.
	calls, reads int
	timing       timing
	// delay is how long an RPC runs before it is interrupted. It applies only if timing is
	// duringCall.
	delay time.Duration
	// strike is called at the moment of the interruption. It may cancel the whole command, as
	// Ctrl-C does.
	strike func(what string)
}

// fleet wraps a tenantclient.Fleet so that its RPCs to the host cluster and to tenants can be
// interrupted.
func (i *interruption) fleet(f tenantclient.Fleet) tenantclient.Fleet {
	enter := f.Enter
	f.Host = interruptedConn{f.Host, i}
	f.Enter = func(ctx context.Context, name string, work func(tenantclient.Conn) error) error {
		return enter(ctx, name, func(conn tenantclient.Conn) error { return work(interruptedConn{conn, i}) })
	}
	return f
}

// due counts a call, and reports whether it is the one to interrupt.
func (i *interruption) due() bool {
	i.calls--
	return i.calls == 0
}

// interrupt skips an RPC, cancels it midway or runs it completely, depending on i.timing. It then
// always returns errInterrupted.
func (i *interruption) interrupt(method string, cancel func(), call func()) error {
	defer cancel()
	if i.timing == duringCall {
		defer time.AfterFunc(i.delay, cancel).Stop()
	}
	if i.timing != beforeCall {
		call()
	}
	i.strike(fmt.Sprint(i.timing, " ", method))
	return errInterrupted
}

type interruptedConn struct {
	tenantclient.Conn
	*interruption
}

// Invoke implements grpc.ClientConnInterface.
func (c interruptedConn) Invoke(ctx context.Context, method string, req, reply any, options ...grpc.CallOption) error {
	if !c.due() {
		return c.Conn.Invoke(ctx, method, req, reply, options...)
	}
	ctx, cancel := context.WithCancel(ctx)
	return c.interrupt(method, cancel, func() { _ = c.Conn.Invoke(ctx, method, req, reply, options...) })
}

// NewStream implements grpc.ClientConnInterface. It treats every stream as a snapshot upload, the
// only stream that these kvctl commands open.
func (c interruptedConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if !c.due() {
		return c.Conn.NewStream(ctx, desc, method, options...)
	}
	ctx, cancel := context.WithCancel(ctx)
	stream, err := c.Conn.NewStream(ctx, desc, method, options...)
	return interruptedUpload{stream, func(receive func()) error { return c.interrupt(method, cancel, receive) }}, err
}

type interruptedUpload struct {
	grpc.ClientStream
	interrupt func(receive func()) error
}

// RecvMsg implements grpc.ClientStream.
func (u interruptedUpload) RecvMsg(reply any) error {
	return u.interrupt(func() { _ = u.ClientStream.RecvMsg(reply) })
}

type interruptedStore struct {
	store.Store
	*interruption
}

// Get implements store.Store.
func (s interruptedStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if s.reads--; s.reads != 0 {
		return s.Store.Get(ctx, name)
	}
	s.strike("before reading " + name)
	return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.EIO}
}

// Put implements store.Store.
func (s interruptedStore) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	if s.reads--; s.reads != 0 {
		return s.Store.Put(ctx, name, content, size)
	}
	s.strike("before writing " + name)
	return &fs.PathError{Op: "open", Path: name, Err: syscall.EIO}
}
