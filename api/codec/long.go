package codec

import (
	"runtime"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/router/wire"
)

const (
	// markerBytes is the minimum capacity of a buffer that signals when gRPC has written it. gRPC
	// does not return smaller buffers to their pool, so they would trigger no callback.
	markerBytes = 2 << 10
	// progressBytes is about how much of a reply is written between two calls of Progress.
	progressBytes = 128 << 10
)

// marshalLong encodes a large range response into several buffers, which reference the large values
// instead of copying them. It consumes r, so that the response is not in memory twice.
func (m *Reply) marshalLong(r *pb.RangeResponse) mem.BufferSlice {
	pieces := wire.Pieces(r, memlimit.Shared)
	head := wire.AppendHeaderField(make([]byte, 0, wire.SizeHeaderField(&m.Header)), &m.Header)
	out := append(make(mem.BufferSlice, 0, 1+len(pieces)), mem.SliceBuffer(head))
	for _, p := range pieces {
		out = append(out, mem.SliceBuffer(p))
	}
	return out
}

// tracked wraps an encoded message in new buffers that reveal how much of it gRPC has written. gRPC
// frees each buffer after writing it. Freeing a buffer calls the callback progress, and freeing the
// last one calls the callback sent. tracked takes ownership of data.
func tracked(data mem.BufferSlice, progress, sent func()) mem.BufferSlice {
	if sent == nil {
		return data
	}
	if data.Len() == 0 {
		sent()
		return data
	}
	out := make(mem.BufferSlice, 0, len(data)+data.Len()/progressBytes+1)
	left, unmarked := data.Len(), 0
	for _, buffer := range data {
		for b := buffer.ReadOnlyData(); len(b) > 0; {
			part := b[:min(len(b), progressBytes)]
			b, left, unmarked = b[len(part):], left-len(part), unmarked+len(part)
			switch {
			case left == 0:
				if cap(part) < markerBytes {
					part = append(make([]byte, 0, markerBytes), part...)
				}
				last := new(part)
				// Also call the callback sent if the buffer is garbage collected. If the client
				// cancels the call while the reply is being sent, gRPC can drop the reply without
				// freeing its buffers.
				dropped := runtime.AddCleanup(last, func(sent func()) { sent() }, sent)
				out = append(out, mem.NewBuffer(last, onFree(func() {
					dropped.Stop()
					data.Free()
					sent()
				})))
			case progress != nil && unmarked >= progressBytes && cap(part) >= markerBytes:
				out, unmarked = append(out, mem.NewBuffer(new(part), onFree(progress))), 0
			default:
				out = append(out, mem.SliceBuffer(part))
			}
		}
	}
	return out
}

// onFree is a mem.BufferPool that only reports when its buffer is freed.
type onFree func()

// Get implements mem.BufferPool.
func (onFree) Get(length int) *[]byte { return new(make([]byte, length)) }

// Put implements mem.BufferPool.
func (f onFree) Put(*[]byte) { f() }
