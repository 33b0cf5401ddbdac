package api

import (
	"context"
	"io"
	"sync"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// pipe is an in-process gRPC stream. Its channels are unbuffered, so no message is in flight when
// the handler returns.
type pipe struct {
	ctx    context.Context
	cancel context.CancelFunc
	codec  encoding.CodecV2

	requests, responses chan mem.BufferSlice
	// finished is closed when the client calls CloseSend.
	finished chan struct{}
	finish   sync.Once
	// ended is closed when the handler has returned. err is set before that.
	ended chan struct{}
	err   error
}

func newPipe(ctx context.Context, codec encoding.CodecV2) *pipe {
	p := &pipe{
		codec: codec, requests: make(chan mem.BufferSlice), responses: make(chan mem.BufferSlice),
		finished: make(chan struct{}), ended: make(chan struct{}),
	}
	p.ctx, p.cancel = context.WithCancel(ctx)
	return p
}

// end passes the handler's result to the client.
func (p *pipe) end(err error) {
	p.err = io.EOF
	if err != nil {
		p.err = asStatus(err)
	}
	close(p.ended)
	p.cancel()
}

// clientSide implements grpc.ClientStream.
type clientSide struct{ *pipe }

// Context implements grpc.ClientStream.
func (p clientSide) Context() context.Context { return p.ctx }

// Header implements grpc.ClientStream. In-process streams have no headers.
func (p clientSide) Header() (metadata.MD, error) { return nil, nil }

// Trailer implements grpc.ClientStream. In-process streams have no trailers.
func (p clientSide) Trailer() metadata.MD { return nil }

// CloseSend implements grpc.ClientStream.
func (p clientSide) CloseSend() error {
	p.finish.Do(func() { close(p.finished) })
	return nil
}

// SendMsg implements grpc.ClientStream. It returns io.EOF if the stream has ended. RecvMsg then
// returns the reason.
func (p clientSide) SendMsg(v any) error {
	data, err := copyOf(p.codec, v)
	if err != nil {
		return err
	}
	select {
	case p.requests <- data:
		return nil
	case <-p.ctx.Done():
		return io.EOF
	}
}

// RecvMsg implements grpc.ClientStream.
func (p clientSide) RecvMsg(v any) error {
	select {
	case data := <-p.responses:
		return p.codec.Unmarshal(data, v)
	case <-p.ended:
		return p.err
	case <-p.ctx.Done():
	}
	// Prefer the handler's error if it has returned.
	select {
	case <-p.ended:
		return p.err
	default:
		return status.FromContextError(p.ctx.Err()).Err()
	}
}

// serverSide implements grpc.ServerStream.
type serverSide struct{ *pipe }

// Context implements grpc.ServerStream.
func (p serverSide) Context() context.Context { return p.ctx }

// SetHeader implements grpc.ServerStream. Headers are dropped.
func (p serverSide) SetHeader(metadata.MD) error { return nil }

// SendHeader implements grpc.ServerStream. Headers are dropped.
func (p serverSide) SendHeader(metadata.MD) error { return nil }

// SetTrailer implements grpc.ServerStream. Trailers are dropped.
func (p serverSide) SetTrailer(metadata.MD) {}

// SendMsg implements grpc.ServerStream.
func (p serverSide) SendMsg(v any) error {
	data, err := copyOf(p.codec, v)
	if err != nil {
		return err
	}
	select {
	case p.responses <- data:
		return nil
	case <-p.ctx.Done():
		return status.FromContextError(p.ctx.Err()).Err()
	}
}

// RecvMsg implements grpc.ServerStream.
func (p serverSide) RecvMsg(v any) error {
	select {
	case data := <-p.requests:
		return p.codec.Unmarshal(data, v)
	default:
	}
	select {
	case data := <-p.requests:
		return p.codec.Unmarshal(data, v)
	case <-p.finished:
		return io.EOF
	case <-p.ctx.Done():
		return status.FromContextError(p.ctx.Err()).Err()
	}
}
