package source

import (
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// This file handles gRPC messages in their wire format. A proxy can forward such a message
// without decoding it, and a sender that repeats one needs to encode it only once.

// RawFrame is an encoded message.
type RawFrame struct{ Bytes []byte }

// RawFrames is a gRPC codec that passes the bytes of a RawFrame through unchanged. It encodes and
// decodes all other messages as protobuf.
type RawFrames struct{}

// Verbatim is the call option that selects RawFrames.
var Verbatim = grpc.ForceCodecV2(RawFrames{})

// Name implements encoding.CodecV2.
func (RawFrames) Name() string { return "proto" }

// Marshal implements encoding.CodecV2.
func (RawFrames) Marshal(v any) (mem.BufferSlice, error) {
	switch m := v.(type) {
	case *RawFrame:
		return mem.BufferSlice{mem.SliceBuffer(m.Bytes)}, nil
	case proto.Message:
		b, err := proto.Marshal(m)
		return mem.BufferSlice{mem.SliceBuffer(b)}, err
	}
	return nil, fmt.Errorf("cannot encode a %T", v)
}

// Unmarshal implements encoding.CodecV2.
func (RawFrames) Unmarshal(data mem.BufferSlice, v any) error {
	switch m := v.(type) {
	case *RawFrame:
		m.Bytes = data.Materialize()
		return nil
	case proto.Message:
		return proto.Unmarshal(data.Materialize(), m)
	}
	return fmt.Errorf("cannot decode a %T", v)
}
