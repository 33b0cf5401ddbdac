package admin

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// This file drives a recovery through the client API of one member, and retries while the
// members restart. It keeps no state, so it may be interrupted at any time.

// retryPause is the pause before a call is repeated.
const retryPause = 250 * time.Millisecond

// transient reports whether an error is expected while the members restart.
func transient(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.Aborted || code == codes.DeadlineExceeded || code == codes.Canceled
}

// persist repeats a call until it succeeds, fails for good, or ctx ends.
func persist(ctx context.Context, call func() (*kvdpb.RecoverResponse, error)) (*kvdpb.RecoverResponse, error) {
	for {
		resp, err := call()
		if !transient(err) {
			return resp, err
		}
		if !timeutil.Sleep(ctx, retryPause) {
			return nil, fmt.Errorf("%w; the last error was: %s", ctx.Err(), status.Convert(err).Message())
		}
	}
}

// PlanRecovery returns the plan of a recovery, and how far that recovery has got. It changes
// nothing.
func PlanRecovery(ctx context.Context, admin kvdpb.RecoveryAdminClient, req *kvdpb.RecoverRequest) (*kvdpb.RecoverResponse, error) {
	return persist(ctx, func() (*kvdpb.RecoverResponse, error) { return admin.Plan(ctx, req) })
}

// Recover starts or continues a recovery, and returns the plan that was carried out. It calls
// progress after each step. admin must always reach the same member.
func Recover(
	ctx context.Context, admin kvdpb.RecoveryAdminClient, req *kvdpb.RecoverRequest, progress func(*kvdpb.RecoverResponse),
) (*kvdpb.RecoveryPlan, error) {
	for {
		resp, err := persist(ctx, func() (*kvdpb.RecoverResponse, error) { return admin.Advance(ctx, req) })
		if err != nil || resp.Phase == kvdpb.RecoverResponse_DONE {
			return resp.GetPlan(), err
		}
		progress(resp)
		if err := timeutil.Wait(ctx, retryPause); err != nil {
			return nil, err
		}
	}
}
