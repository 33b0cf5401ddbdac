package api

import (
	"context"
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// hideContextError replaces the error of an internal context with etcd's timeout error. ctx is the
// context of the client's call.
//
// clientv3 repeats every request that fails with Canceled or DeadlineExceeded while its own context
// is still active, even a write. The first attempt may have been applied, so a member must return
// these codes only if the client's context has ended.
func hideContextError(ctx context.Context, err error) error {
	if err == nil || ctx.Err() != nil {
		return err
	}
	code := status.Code(err)
	if code == codes.Canceled || code == codes.DeadlineExceeded ||
		code == codes.Unknown && (errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)) {
		return rpctypes.ErrGRPCTimeout
	}
	return err
}

// hideContextErrors applies hideContextError to etcd's services. kvd's own services use
// DeadlineExceeded, with an explanation, for operations that are safe to repeat.
func hideContextErrors(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	resp, err := handle(ctx, req)
	if strings.HasPrefix(info.FullMethod, "/kvdpb.") {
		return resp, err
	}
	return resp, hideContextError(ctx, err)
}
