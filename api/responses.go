package api

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/memlimit"
)

// ResponseBytes returns the memory that the cluster's responses hold while they are built and sent.
func (s *Server) ResponseBytes() int64 { return s.responses.Stats().Bytes }

// MemoryBytes returns the memory that this cluster's clients occupy on this member: their responses
// and, for a tenant, everything else that counts against its memory budget.
func (s *Server) MemoryBytes() int64 {
	if s.memory == nil {
		return s.ResponseBytes()
	}
	return s.ResponseBytes() + s.memory.Bytes()
}

// hold keeps the memory of a response reserved until the response is sent or the client's
// connection is closed. It returns the Progress and Sent callbacks for codec.Reply, which may be
// nil.
func hold(ctx context.Context, a *memlimit.Reservation) (progress, sent func()) {
	if call := httpCallOf(ctx); call != nil && call.id != "" {
		call.response.Store(a)
		context.AfterFunc(call.ctx, a.Release)
		return nil, nil
	}
	c := connOf(ctx)
	if c == nil {
		a.Sending(nil)
		return a.Progress, a.Release
	}
	a.Sending(c.abort)
	// Release the memory when the connection is closed, because gRPC drops the responses that are
	// queued on a closed connection without freeing them.
	stop := context.AfterFunc(c.ctx, a.Release)
	return a.Progress, func() {
		stop()
		a.Release()
	}
}

// abortOf returns a function that disconnects the client of a call.
func abortOf(ctx context.Context) func() {
	if call := httpCallOf(ctx); call != nil {
		return call.abort
	}
	if c := connOf(ctx); c != nil {
		return c.abort
	}
	return func() {}
}

// trackedCredentials are transport credentials that wrap each connection in a trackedConn, so that
// a handler can find the connection of its call with connOf.
type trackedCredentials struct{ clientport.Credentials }

// ServerHandshake implements credentials.TransportCredentials.
func (t trackedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := t.Credentials.ServerHandshake(raw)
	// Server.Take may have tracked the connection already. Do not track the JSON gateway's
	// in-memory connection. All gateway clients share it, so it must never be closed because of one
	// client.
	if _, tracked := raw.LocalAddr().(trackedAddr); err != nil || tracked || raw.LocalAddr().Network() == "bufconn" {
		return conn, info, err
	}
	return track(conn), info, nil
}

func track(conn net.Conn) *trackedConn {
	c := &trackedConn{Conn: conn}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Clone implements credentials.TransportCredentials.
func (t trackedCredentials) Clone() credentials.TransportCredentials { return t }

// trackedConn is a client connection that gRPC handlers can look up (see connOf), close, and watch
// for closure.
type trackedConn struct {
	net.Conn
	// ctx ends when the connection is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// untracked is the total size of the small responses on this connection that have not yet been
	// counted against the tenant's memory budget.
	untracked atomic.Int64
	backlog   backlog
	// progress records the progress of the HTTP/1 response that is being written, or is nil.
	progress atomic.Pointer[func()]
}

// Write implements net.Conn.
func (c *trackedConn) Write(p []byte) (int, error) {
	if progress := c.progress.Load(); progress != nil {
		return writeInSteps(c.Conn, p, *progress)
	}
	return c.Conn.Write(p)
}

// Read implements net.Conn.
func (c *trackedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.backlog.received(n)
	return n, err
}

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

func (c *trackedConn) abort() { _ = c.Close() }

// LocalAddr implements net.Conn. gRPC passes this address to handlers, so the address carries a
// pointer to the connection, which connOf retrieves. The alternative, a gRPC stats handler, would
// allocate in every call.
func (c *trackedConn) LocalAddr() net.Addr { return trackedAddr{c.Conn.LocalAddr(), c} }

type trackedAddr struct {
	net.Addr
	conn *trackedConn
}

// connOf returns the connection of a call, or nil if the call came through the gateway, from this
// process, or through the HTTP server of the host cluster.
func connOf(ctx context.Context) *trackedConn {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	addr, _ := p.LocalAddr.(trackedAddr)
	return addr.conn
}
