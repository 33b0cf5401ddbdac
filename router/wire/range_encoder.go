package wire

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"

	"github.com/kvd-io/kvd/internal/protoutil"
)

const (
	// The chunks of a RangeEncoder grow with the response, from minChunk to maxChunk bytes.
	minChunk = 2 << 10
	maxChunk = 64 << 10
	// maxPooled is how much of a response uses pooled chunks, so that the pool stays small.
	maxPooled = 2 << 20
)

// RangeEncoder encodes a range response, without its header, while the keys are being read. The
// zero value is ready for use. An encoder that is dropped before Finish needs no cleanup.
type RangeEncoder struct {
	chunks mem.BufferSlice
	// free is the unused rest of the last chunk, and size the size of all chunks.
	free    []byte
	size    int
	scratch []byte
}

// Add appends a key. It copies all bytes.
func (e *RangeEncoder) Add(kv *mvccpb.KeyValue) {
	e.scratch = appendKVHead(e.scratch[:0], 2, kv)
	e.write(e.scratch)
	e.write(kv.Value)
	e.write(appendInt(e.scratch[:0], 6, kv.Lease))
}

// Finish appends the fields of rest, and returns the response. The caller must free it.
func (e *RangeEncoder) Finish(rest *pb.RangeResponse) mem.BufferSlice {
	e.write(appendRangeResponse(e.scratch[:0], rest))
	if e.size == 0 {
		return mem.BufferSlice{}
	}
	last := &e.chunks[len(e.chunks)-1]
	used, unused := mem.SplitUnsafe(*last, (*last).Len()-len(e.free))
	unused.Free()
	*last = used
	return e.chunks
}

func (e *RangeEncoder) write(b []byte) {
	for len(b) > 0 {
		if len(e.free) == 0 {
			e.grow()
		}
		n := copy(e.free, b)
		e.free, b = e.free[n:], b[n:]
	}
}

func (e *RangeEncoder) grow() {
	pool := protoutil.BufferPool
	if e.size >= maxPooled {
		pool = mem.NopBufferPool{}
	}
	chunk := pool.Get(min(max(e.size, minChunk), maxChunk))
	e.chunks, e.free = append(e.chunks, mem.NewBuffer(chunk, pool)), *chunk
	e.size += len(*chunk)
}
