package diagnostics

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	defaultEntries, maxEntries = 100, 1000
	defaultSeconds, maxSeconds = 3600, 14 * 24 * 3600
	defaultColumns, maxColumns = 60, 240
	defaultRows, maxRows       = 64, 256
	maxClients                 = 100
	// maxLeaseLookups is how many leases are queried for their keys concurrently, and maxLeaseKeys
	// how many keys of each lease are returned.
	maxLeaseLookups, maxLeaseKeys = 16, 100
)

// Leases lists the leases of the cluster. *lease.Manager implements it.
type Leases interface {
	List(ctx context.Context) (all []lease.Info, at lease.Info, err error)
	Keys(ctx context.Context, id int64) ([][]byte, error)
}

type server struct {
	kvdpb.UnimplementedShardAdminServer
	reports *Insight
	leases  Leases
	tree    TreeFunc
	admit   *admission.Control
}

var policies = feature.Policies{
	"Heat Pace Requests Watches": {Cost: feature.Metered, Memory: feature.HoldsList, Waits: true, Availability: feature.WithoutQuorum},

	"Leases": {Cost: feature.Metered, Memory: feature.HoldsList},
	"Tree":   {Cost: feature.Metered, Memory: feature.HoldsList, Waits: true, Permission: feature.Unchecked},
	"Space":  {Cost: feature.Metered, Memory: feature.HoldsList, Waits: true, Permission: readsPrefix},
}

// readsPrefix is the permission for a space usage report. The caller must be allowed to read all
// keys below the requested prefix.
var readsPrefix = &feature.Permission{Confirm: true, Check: func(c *auth.Caller, req any) error {
	prefix := req.(*kvdpb.SpaceRequest).Prefix
	key, end := prefix, []byte{0}
	if len(key) == 0 {
		key = []byte{0}
	}
	if last, ok := keyspace.UserKey(keyspace.Below(keyspace.User(prefix)).End); ok && len(last) > 0 {
		end = last
	}
	return c.Read(key, end)
}}

// NewService returns the feature that serves the diagnostic methods of the ShardAdmin gRPC service.
func NewService(reports *Insight, leases Leases, tree TreeFunc, admit *admission.Control) feature.Feature {
	s := &server{reports: reports, leases: leases, tree: tree, admit: admit}
	return feature.Feature{Methods: feature.Service(&kvdpb.ShardAdmin_ServiceDesc, s, policies)}
}

func boundEntries(limit *uint32) error {
	return admission.Bound(limit, "entries", defaultEntries, maxEntries)
}

func boundChart(seconds, columns *uint32) error {
	return cmp.Or(
		admission.Bound(seconds, "seconds", defaultSeconds, maxSeconds),
		admission.Bound(columns, "columns", defaultColumns, maxColumns),
	)
}

// Space implements kvdpb.ShardAdminServer.
func (s *server) Space(ctx context.Context, req *kvdpb.SpaceRequest) (*kvdpb.SpaceResponse, error) {
	if err := boundEntries(&req.Limit); err != nil {
		return nil, err
	}
	return s.reports.Space(ctx, req)
}

// Heat implements kvdpb.ShardAdminServer.
func (s *server) Heat(ctx context.Context, req *kvdpb.HeatRequest) (*kvdpb.HeatResponse, error) {
	if len(req.End) > 0 && bytes.Compare(req.Start, req.End) >= 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: the end key must be greater than the start key")
	}
	if err := cmp.Or(
		boundChart(&req.Seconds, &req.Columns),
		admission.Bound(&req.Rows, "rows", defaultRows, maxRows),
		admission.Bound(&req.Clients, "clients", 0, maxClients),
	); err != nil {
		return nil, err
	}
	if req.SecondsAgo > maxSeconds {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: cannot go back %d seconds: the maximum is %d", req.SecondsAgo, maxSeconds)
	}
	return s.reports.Heat(ctx, req)
}

// Pace implements kvdpb.ShardAdminServer.
func (s *server) Pace(ctx context.Context, req *kvdpb.PaceRequest) (*kvdpb.PaceResponse, error) {
	if err := boundChart(&req.Seconds, &req.Columns); err != nil {
		return nil, err
	}
	return s.reports.Pace(ctx, req)
}

// Requests implements kvdpb.ShardAdminServer.
func (s *server) Requests(ctx context.Context, req *kvdpb.RequestsRequest) (*kvdpb.RequestsResponse, error) {
	if err := boundEntries(&req.Limit); err != nil {
		return nil, err
	}
	return s.reports.Requests(ctx, req)
}

// Watches implements kvdpb.ShardAdminServer.
func (s *server) Watches(ctx context.Context, req *kvdpb.WatchesRequest) (*kvdpb.WatchesResponse, error) {
	if err := boundEntries(&req.Limit); err != nil {
		return nil, err
	}
	return s.reports.Watches(ctx, &kvdpb.WatchesRequest{Limit: req.Limit}) // copy the request, so that unknown fields are not forwarded
}

// Leases implements kvdpb.ShardAdminServer.
func (s *server) Leases(ctx context.Context, req *kvdpb.LeasesRequest) (*kvdpb.LeasesResponse, error) {
	if err := boundEntries(&req.Limit); err != nil {
		return nil, err
	}
	all, _, err := s.leases.List(ctx)
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.LeasesResponse{Total: uint64(len(all))}
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxLeaseLookups)
	for _, info := range all[:min(len(all), int(req.Limit))] {
		one := &kvdpb.LeaseState{Id: info.ID, TtlSeconds: info.TTL, LeftSeconds: info.Remaining.Seconds(), KeyCount: -1}
		resp.Leases = append(resp.Leases, one)
		if !req.Keys {
			continue
		}
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			// Ignore an error, because the lease may have expired since it was listed.
			if keys, err := s.leases.Keys(ctx, one.Id); err == nil {
				one.KeyCount, one.Keys = int64(len(keys)), keys[:min(len(keys), maxLeaseKeys)]
			}
		})
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return resp, nil
}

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
