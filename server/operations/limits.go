package operations

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// SetLimit implements api.Limits.
func (o *Operations) SetLimit(ctx context.Context, req *kvdpb.LimitSetRequest) (*kvdpb.Limit, error) {
	return o.changeLimit(ctx, req.Name, func(before *kvdpb.Limit) (*kvdpb.Limit, error) {
		if before == nil && req.Prefix == nil && req.User == nil {
			return nil, status.Errorf(codes.InvalidArgument,
				"kvd: there is no limit %q yet: a new limit requires a prefix or a user", req.Name)
		}
		after := &kvdpb.Limit{Name: req.Name}
		if before != nil {
			after = proto.CloneOf(before)
		}
		if req.Prefix != nil {
			after.Prefix = req.Prefix
		}
		after.User = clusterstate.OrDefault(req.User, after.User)
		after.Requests = clusterstate.OrDefault(req.Requests, after.Requests)
		after.Writes = clusterstate.OrDefault(req.Writes, after.Writes)
		after.Bytes = clusterstate.OrDefault(req.Bytes, after.Bytes)
		if err := clusterstate.CheckLimit(after); err != nil {
			return nil, status.Errorf(codes.InvalidArgument, "kvd: %v", err)
		}
		return after, nil
	})
}

// RemoveLimit implements api.Limits.
func (o *Operations) RemoveLimit(ctx context.Context, name string) error {
	_, err := o.changeLimit(ctx, name, func(before *kvdpb.Limit) (*kvdpb.Limit, error) {
		if before == nil {
			return nil, status.Errorf(codes.NotFound, "kvd: there is no limit %q", name)
		}
		return nil, nil
	})
	return err
}

// changeLimit replaces the named rate limit with the result of next. If a concurrent change comes
// first, it calls next again with the new value.
func (o *Operations) changeLimit(ctx context.Context, name string, next func(before *kvdpb.Limit) (*kvdpb.Limit, error)) (after *kvdpb.Limit, err error) {
	for {
		if err := o.placement.Barrier(ctx); err != nil {
			return nil, err
		}
		before := o.placement.View().Limit(name)
		if after, err = next(before); err != nil {
			return nil, err
		}
		// If a response is lost, the command is resent. The cluster accepts the resent command as
		// long as the limit still has the command's new value, so a rejection means that a
		// different change came in between. The cluster state does not show whether the first
		// attempt was applied before that change. Report the outcome as unknown in that case.
		unknown := func(*clusterstate.View) placement.Fate { return placement.Unknown }
		if stale, err := o.compareAndSet(ctx, clusterstate.Command(&kvdpb.ChangeLimit{Before: before, After: after}), unknown); !stale {
			return after, err
		}
	}
}
