package reqctx

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// HideInternalError replaces a cancellation or deadline error with etcd's timeout error, unless the
// client's own context, ctx, has ended. Such an error comes from a context inside the server.
//
// clientv3 repeats every request that fails with Canceled or DeadlineExceeded while its own context
// is still active, even a write. The first attempt may have been applied, so a server must return
// these codes only if the client's context has ended.
func HideInternalError(ctx context.Context, err error) error {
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
