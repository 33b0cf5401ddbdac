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

	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/internal/procedure/provision"
)

// timing says when an interruption strikes, relative to its call.
type timing string

const (
	beforeCall timing = "before"
	duringCall timing = "during"
	// afterCall lets the call take effect, and loses the reply.
	afterCall timing = "after"
)

var errInterrupted = status.Error(codes.Unavailable, "the simulator has interrupted the call")

// interruption fails one call of a procedure. The zero value fails none.
type interruption struct {
	// calls and reads count down to the request or the read of the storage that fails.
	calls, reads int
	timing       timing
	// delay is how long a call runs before it is interrupted, for duringCall.
	delay time.Duration
	// strike is called at the interruption. It may cancel the procedure, as Ctrl-C does.
	strike func(what string)
}

// fleet returns a fleet whose calls, to the host cluster or to a tenant, can be interrupted.
func (i *interruption) fleet(f provision.Fleet) provision.Fleet {
	enter := f.Enter
	f.Host = interruptedConn{f.Host, i}
	f.Enter = func(ctx context.Context, name string, work func(provision.Conn) error) error {
		return enter(ctx, name, func(conn provision.Conn) error { return work(interruptedConn{conn, i}) })
	}
	return f
}

// due counts a call, and reports whether it is the one to interrupt.
func (i *interruption) due() bool {
	i.calls--
	return i.calls == 0
}

// interrupt runs none, a part or all of a call, and fails it.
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
	provision.Conn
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

// NewStream implements grpc.ClientConnInterface. The only stream of a procedure is an upload.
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
