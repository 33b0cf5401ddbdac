package admin

import (
	"context"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewMemberService returns the feature that serves MemberAdmin. cancelRemoval is
// placement.Node.CancelRemoval.
func NewMemberService(cancelRemoval func(ctx context.Context, member uint64) error) feature.Feature {
	cancel := func(ctx context.Context, req *kvdpb.CancelRemovalRequest) (*kvdpb.CancelRemovalResponse, error) {
		if err := cancelRemoval(ctx, req.MemberId); err != nil {
			return nil, admission.MembershipError(ctx, err)
		}
		return &kvdpb.CancelRemovalResponse{}, nil
	}
	policy := feature.Policy{Cost: feature.Free, Audit: feature.AuditAll}
	return feature.Feature{Methods: []feature.Method{feature.Unary(kvdpb.MemberAdmin_CancelRemoval_FullMethodName, policy, cancel)}}
}
