package api

import (
	"context"
	"strings"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/request/reqctx"
)

// hideContextErrors replaces internal context errors with etcd's timeout error
// (reqctx.HideInternalError), so that clientv3 does not repeat a write. It skips kvd's own
// services, which deliberately return DeadlineExceeded, with an explanation, for operations that
// are safe to repeat.
func hideContextErrors(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	resp, err := handle(ctx, req)
	if strings.HasPrefix(info.FullMethod, "/kvdpb.") {
		return resp, err
	}
	return resp, reqctx.HideInternalError(ctx, err)
}
