package verbatim

import (
	"fmt"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// Frame is an encoded message.
type Frame struct{ Bytes []byte }

// Frames is a gRPC codec that passes the bytes of a Frame through unchanged. It encodes and decodes
// all other messages as protobuf.
type Frames struct{}

// Name implements encoding.CodecV2.
func (Frames) Name() string { return "proto" }

// Marshal implements encoding.CodecV2.
func (Frames) Marshal(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *Frame:
		return mem.BufferSlice{mem.SliceBuffer(m.Bytes)}, nil
	case proto.Message:
		b, err := proto.Marshal(m)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	return nil, fmt.Errorf("cannot encode a %T", v)
}

// Unmarshal implements encoding.CodecV2.
func (Frames) Unmarshal(data mem.BufferSlice, v any) error {
	switch m := v.(type) {
	case *Frame:
		m.Bytes = data.Materialize()
		return nil
	case proto.Message:
		return proto.Unmarshal(data.Materialize(), m)
	}
	return fmt.Errorf("cannot decode a %T", v)
}
