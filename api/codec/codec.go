package codec

import (
	"fmt"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/protoutil"
	"github.com/kvd-io/kvd/router/wire"
)

// Codec is the gRPC codec of the client port. It implements encoding.CodecV2.
type Codec struct {
	// Bytes, if set, counts the bytes of all encoded and decoded messages.
	Bytes *Bytes
}

// Bytes counts the message bytes that were sent and received.
type Bytes struct {
	Sent, Received atomic.Uint64
}

// Name implements encoding.CodecV2.
func (Codec) Name() string { return "proto" }

// Request is a decoded KV request together with its original encoding (Raw). Message and Raw share
// memory, so neither may be modified.
type Request struct {
	// Message is set by the handler to an empty message of the method's type.
	Message proto.Message
	Raw     []byte
	// Admit, if set, is called once Raw is set. If it returns false, Message stays empty.
	Admit func() bool
}

// Reply is a KV response. It consists of Header and either Message, whose own header is ignored, or
// Body, an encoded message without a header.
type Reply struct {
	Header  pb.ResponseHeader
	Message proto.Message
	// Body is the encoded response without its header. It is freed once it is written.
	Body mem.BufferSlice
	// Sent, if set, is called once the reply is written or dropped. It may be called more than
	// once.
	Sent func()
	// Progress, if set together with Sent, is called as parts of a long reply are written.
	Progress func()
	// Streamed makes the codec wrap a range reply in a RangeStreamResponse, for use as the only
	// message of a RangeStream call.
	Streamed bool
}

// Tracked wraps any message with the Sent and Progress callbacks, which work like those of [Reply].
// Sent may be nil.
type Tracked struct {
	Message        any
	Sent, Progress func()
}

// Watch is a WatchResponse that is already encoded, in two parts. Envelope has all fields except
// the events. Events has batches of encoded events, which many responses share. The codec modifies
// neither.
type Watch struct {
	// Envelope is copied during encoding, so the caller may reuse it afterwards.
	Envelope []byte
	// Events are not copied, and must not be modified until they are written.
	Events [][]byte
}

// joinBelow is the size up to which an encoded response body is copied into the buffer of the
// response header. For a small body, copying is cheaper than sending a second buffer.
const joinBelow = 4 << 10

// longReply is the size in bytes above which a range response is encoded into several buffers
// instead of one.
const longReply = 1 << 20

// rangeResponseField is the field number of RangeStreamResponse.range_response.
const rangeResponseField = 1

// Size is the size of the reply without its header.
func (m *Reply) Size() int {
	if m.Body != nil {
		return m.Body.Len()
	}
	if m.Message == nil {
		return 0
	}
	n, _ := wire.SizeBody(m.Message)
	return n
}

// Marshal implements encoding.CodecV2.
func (c Codec) Marshal(v any) (mem.BufferSlice, error) {
	b, err := encode(v)
	if err == nil && c.Bytes != nil {
		c.Bytes.Sent.Add(uint64(b.Len()))
	}
	return b, err
}

func encode(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *Reply:
		data, err := m.marshal()
		if err == nil && m.Streamed {
			field := protowire.AppendVarint(protowire.AppendTag(nil, rangeResponseField, protowire.BytesType), uint64(data.Len()))
			data = append(mem.BufferSlice{mem.SliceBuffer(field)}, data...)
		}
		return tracked(data, m.Progress, m.Sent), err
	case *Tracked:
		data, err := encode(m.Message)
		return tracked(data, m.Progress, m.Sent), err
	case *Watch:
		return m.marshal(), nil
	case *pb.RangeStreamResponse:
		return marshalChunk(m), nil
	case proto.Message:
		return marshalGoogle(m)
	}
	return nil, fmt.Errorf("cannot encode a %T", v)
}

func (m *Reply) marshal() (mem.BufferSlice, error) {
	head := wire.SizeHeaderField(&m.Header)
	if m.Body != nil {
		n := m.Body.Len()
		if n > joinBelow {
			b, done := buffer(head)
			*b = wire.AppendHeaderField(*b, &m.Header)
			return append(mem.BufferSlice{done(b)}, m.Body...), nil
		}
		b, done := buffer(head + n)
		*b = wire.AppendHeaderField(*b, &m.Header)[:head+n]
		m.Body.CopyTo((*b)[head:])
		m.Body.Free()
		return mem.BufferSlice{done(b)}, nil
	}
	n, ok := wire.SizeBody(m.Message)
	if !ok {
		return nil, fmt.Errorf("cannot encode a reply with a %T", m.Message)
	}
	if r, ok := m.Message.(*pb.RangeResponse); ok && n > longReply {
		return m.marshalLong(r), nil
	}
	b, done := buffer(head + n)
	*b, _ = wire.AppendBody(wire.AppendHeaderField(*b, &m.Header), m.Message)
	return mem.BufferSlice{done(b)}, nil
}

func (m *Watch) marshal() mem.BufferSlice {
	n := len(m.Envelope)
	for _, e := range m.Events {
		n += len(e)
	}
	if n <= joinBelow {
		b, done := buffer(n)
		*b = append(*b, m.Envelope...)
		for _, e := range m.Events {
			*b = append(*b, e...)
		}
		return mem.BufferSlice{done(b)}
	}
	out := make(mem.BufferSlice, 0, 1+len(m.Events))
	b, done := buffer(len(m.Envelope))
	*b = append(*b, m.Envelope...)
	out = append(out, done(b))
	for _, e := range m.Events {
		out = append(out, mem.SliceBuffer(e))
	}
	return out
}

func marshalChunk(m *pb.RangeStreamResponse) mem.BufferSlice {
	r := m.RangeResponse
	if r == nil {
		return mem.BufferSlice{mem.SliceBuffer(nil)}
	}
	n := wire.SizeNested(r)
	b, done := buffer(n)
	*b = wire.AppendNested(*b, r)
	return mem.BufferSlice{done(b)}
}

func marshalGoogle(m proto.Message) (mem.BufferSlice, error) {
	b, done := buffer(proto.Size(m))
	out, err := proto.MarshalOptions{UseCachedSize: true}.MarshalAppend(*b, m)
	if err != nil {
		return nil, err
	}
	*b = out
	return mem.BufferSlice{done(b)}, nil
}

// buffer returns an empty slice with capacity for size bytes, and a function that turns the filled
// slice into a gRPC buffer.
func buffer(size int) (b *[]byte, done func(*[]byte) mem.Buffer) {
	if mem.IsBelowBufferPoolingThreshold(size) {
		s := make([]byte, 0, size)
		return &s, sliceBuffer
	}
	b = protoutil.BufferPool.Get(size)
	*b = (*b)[:0]
	return b, pooledBuffer
}

func sliceBuffer(b *[]byte) mem.Buffer { return mem.SliceBuffer(*b) }

func pooledBuffer(b *[]byte) mem.Buffer { return mem.NewBuffer(b, protoutil.BufferPool) }

// Unmarshal implements encoding.CodecV2.
func (c Codec) Unmarshal(data mem.BufferSlice, v any) error {
	if c.Bytes != nil {
		c.Bytes.Received.Add(uint64(data.Len()))
	}
	switch m := v.(type) {
	case *Request:
		m.Raw = own(data)
		if m.Admit != nil && !m.Admit() {
			return nil
		}
		return wire.Unmarshal(m.Raw, m.Message)
	case *pb.RangeRequest, *pb.PutRequest, *pb.DeleteRangeRequest, *pb.TxnRequest, *pb.RangeResponse:
		return wire.Unmarshal(own(data), v.(proto.Message))
	case proto.Message:
		b := data.MaterializeToBuffer(protoutil.BufferPool)
		defer b.Free()
		return proto.Unmarshal(b.ReadOnlyData(), m)
	}
	return fmt.Errorf("cannot decode a %T", v)
}

// own returns the bytes of data in memory that gRPC will not reuse. It copies them, unless the
// message is so small that gRPC did not use a pooled buffer for it.
func own(data mem.BufferSlice) []byte {
	if len(data) == 1 {
		if b, ok := data[0].(mem.SliceBuffer); ok {
			return b
		}
	}
	return data.Materialize()
}
