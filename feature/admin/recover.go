package admin

import (
	"context"
	"fmt"
	"slices"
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

// CheckConsent fails if a plan has a cost to which req does not consent. partialFlag is the name of
// the option that sets req.Partial.
func CheckConsent(p *kvdpb.RecoveryPlan, req *kvdpb.RecoverRequest, partialFlag string) error {
	empty := func(r *kvdpb.RecoveredRange) bool { return r.Outcome == kvdpb.RecoveredRange_EMPTY }
	corrupt := func(r *kvdpb.RecoveredRange) bool {
		return slices.ContainsFunc(r.Corrupt, (*kvdpb.CorruptReplica).GetUsed)
	}
	for _, c := range p.Clusters {
		var of string
		if c.Tenant != "" {
			of = " of tenant " + c.Tenant
		}
		keep := fmt.Sprintf("add %s=keep to serve the data as it is, possibly with partial transactions", partialFlag)
		switch {
		case !req.AllowEmpty && (c.Removed || slices.ContainsFunc(c.Ranges, empty)):
			return fmt.Errorf("some data%s has no replica left: add --allow-empty to continue without that data", of)
		case !req.AllowCorrupt && slices.ContainsFunc(c.Ranges, corrupt):
			return fmt.Errorf("some data%s has only corrupt replicas left: add --allow-corrupt to continue with them, or restore a backup", of)
		case req.Partial == kvdpb.PartialChoice_PARTIAL_KEEP:
		case c.Inexact == "" && c.Reverted == nil && (c.UndoRevision != 0 || c.AuditError != ""):
			return fmt.Errorf("this member runs an older release, which cannot revert partial transactions: "+
				"restart all surviving members with this release, or %s", keep)
		case c.Inexact == "" || c.Choice != kvdpb.PartialChoice_PARTIAL_REFUSE:
		case c.Rewind == nil:
			return fmt.Errorf("partial transactions%s cannot be reverted (%s), and no earlier revision can be restored: %s", of, c.Inexact, keep)
		default:
			return fmt.Errorf("partial transactions%s cannot be reverted exactly (%s): add %s=rewind to return to revision %d, "+
				"which reverts all later writes (keys: %d), or %s", of, c.Inexact, partialFlag, c.UndoRevision, c.Rewind.Count, keep)
		}
	}
	return nil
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
