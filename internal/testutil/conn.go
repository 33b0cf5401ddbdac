package testutil

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// ConnFunc is a grpc.ClientConnInterface that handles each unary call. A nil ConnFunc behaves like
// a member that does not have the method.
type ConnFunc func(ctx context.Context, req any) (proto.Message, error)

// Invoke calls f and copies its response into reply.
func (f ConnFunc) Invoke(ctx context.Context, method string, req, reply any, _ ...grpc.CallOption) error {
	if f == nil {
		return status.Error(codes.Unimplemented, "unknown method "+method)
	}
	resp, err := f(ctx, req)
	if err == nil {
		proto.Merge(reply.(proto.Message), resp)
	}
	return err
}

// NewStream always fails.
func (ConnFunc) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Error(codes.Unimplemented, "the fake connection has no streams")
}
