package admin

import (
	"context"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ListLimitsFunc returns all limits, and their usage on all members.
type ListLimitsFunc = func(context.Context, *kvdpb.LimitsRequest) (*kvdpb.LimitsResponse, error)

// NewLimitService returns the feature that lists, sets and removes rate limits. workers are the
// background loops that keep this member's share of each limit up to date.
func NewLimitService(ops *Operations, list ListLimitsFunc, workers ...feature.Loop) feature.Feature {
	set := func(ctx context.Context, req *kvdpb.LimitSetRequest) (*kvdpb.LimitSetResponse, error) {
		l, err := ops.SetLimit(ctx, req)
		return &kvdpb.LimitSetResponse{Limit: l}, err
	}
	remove := func(ctx context.Context, req *kvdpb.LimitRemoveRequest) (*kvdpb.LimitRemoveResponse, error) {
		return &kvdpb.LimitRemoveResponse{}, ops.RemoveLimit(ctx, req.Name)
	}
	changes := feature.Policy{Cost: feature.Essential, Audit: feature.AuditAll}
	return feature.Feature{Workers: workers, Methods: []feature.Method{
		feature.Unary(kvdpb.ShardAdmin_Limits_FullMethodName, feature.Policy{Cost: feature.Essential}, list),
		feature.Unary(kvdpb.ShardAdmin_SetLimit_FullMethodName, changes, set),
		feature.Unary(kvdpb.ShardAdmin_RemoveLimit_FullMethodName, changes, remove),
	}}
}
