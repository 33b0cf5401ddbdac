package api

import (
	"context"
	"net"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/check"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/clientport"
	"github.com/kvd-io/kvd/internal/room"
	"github.com/kvd-io/kvd/router"
)

// ResponseBytes returns the memory that the cluster's responses hold while they are built and sent.
func (s *Server) ResponseBytes() int64 { return s.room.Stats().Bytes }

// MemoryBytes returns all memory that is charged to the cluster's clients.
func (s *Server) MemoryBytes() int64 {
	if s.memory == nil {
		return s.ResponseBytes()
	}
	return s.ResponseBytes() + s.memory.Bytes()
}

// route has the router execute a request within the memory for responses. If the response holds
// memory, the caller must pass the Answer to hold, or release it.
func (s *kvServer) route(ctx context.Context, m proto.Message, raw []byte) (router.Response, *room.Answer, error) {
	pace := newPacing(s.bulk)
	defer pace.end()
	if err := pace.write(ctx, len(raw)); err != nil {
		return router.Response{}, nil, err
	}
	var a *room.Answer
	if mayReturnManyKeys(m) {
		pace.begin(m)
		a = s.answer(ctx, &pace)
	}
	for {
		counting := ctx
		if a != nil {
			counting = room.With(ctx, a)
		}
		res, err := s.router.Do(counting, m, raw)
		var holds bool
		if err == nil {
			size := int64((&codec.Reply{Message: res.Message, Body: res.Body}).Size())
			if a == nil && size >= room.Step {
				a = s.answer(ctx, &pace)
			}
			if a != nil {
				holds, err = a.Complete(size, (size >= room.Step || s.tenant) && mayWrite(m))
			}
			if err != nil && res.Body != nil {
				res.Body.Free()
			}
		}
		if a != nil && s.bulk != nil {
			pace.read(a.Work())
		}
		if err == nil {
			pace.succeeded(m)
		}
		switch {
		case holds:
			return res, a, nil
		case err == nil:
			return res, nil, nil
		case a == nil:
			return router.Response{}, nil, err
		case room.Limited(err):
			a.Release()
			err = pace.awaitTurn(ctx)
			a = s.answer(ctx, &pace)
		default:
			if a, err = a.Again(ctx, err); err == nil && pace.mustWait() {
				a.Limit(bulkResponse)
			}
		}
		if err != nil {
			return router.Response{}, nil, err
		}
	}
}

// answer begins a response. Its size is not known yet, so the request of a paced tenant is tried
// at once, and waits for its turn only if the response turns out to be large.
func (s *kvServer) answer(ctx context.Context, pace *pacing) *room.Answer {
	if !s.tenant {
		return s.room.Answer()
	}
	a := s.room.Copies(copiesOf(ctx))
	if pace.mustWait() {
		a.Limit(bulkResponse)
	}
	return a
}

func mayReturnManyKeys(m proto.Message) bool {
	_, txn := m.(*pb.TxnRequest)
	return txn || bulk.ReadsRanges(m)
}

func mayWrite(m proto.Message) bool {
	switch r := m.(type) {
	case *pb.RangeRequest:
		return false
	case *pb.TxnRequest:
		return !check.ReadOnly(r)
	}
	return true
}

// hold ties the memory of a response to the connection of its request. It returns the callbacks
// for the codec, which may be nil.
func hold(ctx context.Context, a *room.Answer) (progress, sent func()) {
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
	// gRPC drops what is queued on a closed connection without freeing it.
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

// trackedCredentials make the connection of a call available to its handler (connOf).
type trackedCredentials struct{ clientport.Credentials }

// ServerHandshake implements credentials.TransportCredentials.
func (t trackedCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := t.Credentials.ServerHandshake(raw)
	// All clients of the JSON gateway share one connection, which must stay open.
	if err != nil || conn.LocalAddr().Network() == "bufconn" {
		return conn, info, err
	}
	if _, tracked := conn.LocalAddr().(trackedAddr); tracked { // by Take
		return conn, info, nil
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

// trackedConn is a client's connection.
type trackedConn struct {
	net.Conn
	// ctx ends when the connection is closed.
	ctx    context.Context
	cancel context.CancelFunc
	// untracked is the size of the small responses of a tenant that have not been charged yet.
	untracked atomic.Int64
}

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.cancel()
	return c.Conn.Close()
}

func (c *trackedConn) abort() { _ = c.Close() }

// LocalAddr implements net.Conn. gRPC passes the address to handlers, so it carries the connection.
// A stats handler could do the same, but costs allocations in every call.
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
