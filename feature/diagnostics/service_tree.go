package diagnostics

import (
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	defaultSeparator  = "/"
	maxSeparatorBytes = 64
)

// TreeFunc lists the children of a key prefix, like the entries of a directory. It considers only
// the keys in the allowed spans.
type TreeFunc = func(ctx context.Context, req *kvdpb.TreeRequest, allowed []keyspace.Span) (*kvdpb.TreeResponse, error)

// Tree implements kvdpb.ShardAdminServer. The response covers only keys that the caller may read.
func (s *server) Tree(ctx context.Context, req *kvdpb.TreeRequest) (resp *kvdpb.TreeResponse, err error) {
	if s.tree == nil {
		return nil, status.Error(codes.Unimplemented, "kvd: listing keys is not supported on this member")
	}
	if err := completeTree(req); err != nil {
		return nil, err
	}
	allowed := []keyspace.Span{keyspace.Users()}
	check := func(c *auth.Caller) (err error) {
		if allowed, err = c.Readable(); err == nil && !slices.ContainsFunc(allowed, keyspace.Below(keyspace.User(req.Prefix)).Overlaps) {
			return rpctypes.ErrGRPCPermissionDenied
		}
		return err
	}
	err = s.admit.Auth.Run(ctx, check, func(ctx context.Context) error {
		if _, err = s.admit.Limit(ctx, req, 0, limit.QueueTimeout); err != nil {
			return err
		}
		resp, err = s.tree(ctx, req, allowed)
		return err
	})
	return resp, err
}

// completeTree validates a request and fills in the defaults.
func completeTree(req *kvdpb.TreeRequest) error {
	switch {
	case req.Revision < 0:
		return status.Errorf(codes.InvalidArgument, "kvd: invalid revision %d: it must not be negative", req.Revision)
	case len(req.Separator) > maxSeparatorBytes:
		return status.Errorf(codes.InvalidArgument, "kvd: the separator has %d bytes; the maximum is %d", len(req.Separator), maxSeparatorBytes)
	case len(req.Separator) == 0:
		req.Separator = []byte(defaultSeparator)
	}
	return admission.Bound(&req.Limit, "children", defaultEntries, maxEntries)
}
