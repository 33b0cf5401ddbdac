package integrity

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Register registers the service that computes hashes for other members.
func (c *Checker) Register(s grpc.ServiceRegistrar) {
	kvdpb.RegisterIntegrityServer(s, &server{c: c, slots: make(chan struct{}, maxHashing)})
}

// maxHashing limits how many replicas are hashed concurrently for other members.
const maxHashing = 2

type server struct {
	kvdpb.UnimplementedIntegrityServer
	c     *Checker
	slots chan struct{}
}

// Hash implements kvdpb.IntegrityServer.
func (s *server) Hash(ctx context.Context, call *kvdpb.HashCall) (*kvdpb.HashAnswer, error) {
	if call.Revision < 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: hash at a negative revision")
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	view, err := s.c.open(ctx, call)
	if err != nil {
		return nil, statusError(err)
	}
	defer view.Close()
	if call.Revision > view.Revision() {
		return nil, status.Error(codes.FailedPrecondition, "kvd: hash at a revision above the copy's")
	}
	response, _, err := hashOf(ctx, view, call, math.MaxInt64)
	if err != nil {
		return nil, statusError(err)
	}
	return response, nil
}

// maxIndexes limits the number of indexes in one request.
const maxIndexes = 64

// State implements kvdpb.IntegrityServer.
func (s *server) State(ctx context.Context, call *kvdpb.StateCall) (*kvdpb.StateAnswer, error) {
	switch {
	case call.Scheme != placement.HashScheme:
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: checksums of scheme %d are not known here, only of %d", call.Scheme, placement.HashScheme)
	case len(call.Indexes) > maxIndexes:
		return nil, status.Errorf(codes.InvalidArgument, "kvd: %d indexes, at most %d", len(call.Indexes), maxIndexes)
	}
	select {
	case s.slots <- struct{}{}:
		defer func() { <-s.slots }()
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	index, hash, err := s.c.cfg.Placement.StateHash(call.Indexes)
	if err != nil {
		return nil, status.Error(codes.Internal, "kvd: "+err.Error())
	}
	if index == 0 {
		return nil, status.Error(codes.FailedPrecondition, "kvd: the replica of the placement group has no state at these indexes")
	}
	return &kvdpb.StateAnswer{Index: index, Hash: hash}, nil
}

// statusError converts an error to a gRPC status whose code shows whether a retry can succeed.
func statusError(err error) error {
	code := codes.Unavailable
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		code = codes.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		code = codes.Canceled
	case errors.Is(err, errNoReplica):
		code = codes.NotFound
	case errors.Is(err, shard.ErrStaleCopy), errors.Is(err, mvcc.ErrCompacted):
		code = codes.FailedPrecondition
	}
	return status.Error(code, "kvd: "+err.Error())
}

var errNoReplica = errors.New("this member has no replica of the shard")

// snapshot is the part of *shard.Copy that a check reads.
type snapshot interface {
	Generation() uint64
	Applied() uint64
	Revision() int64
	CompactRevision() int64
	Span() keyspace.Span
	HashPart(ctx context.Context, span keyspace.Span, from, rev, maxBytes int64) (sum uint32, end []byte, err error)
	Leases() (state, sum uint64, err error)
	Close()
}

// openReplica takes a snapshot of the local replica, at the requested generation and Raft index.
func (c *Checker) openReplica(ctx context.Context, call *kvdpb.HashCall) (snapshot, error) {
	r, ok := c.cfg.Replicas.Replica(call.Shard)
	if !ok {
		return nil, errNoReplica
	}
	return r.Copy(ctx, call.Generation, call.Applied, 0)
}

// hashOf hashes the requested keys. If it stops early after maxBytes, rest is the next key.
func hashOf(ctx context.Context, view snapshot, call *kvdpb.HashCall, maxBytes int64) (_ *kvdpb.HashAnswer, rest []byte, err error) {
	response := &kvdpb.HashAnswer{CompactRevision: max(call.CompactRevision, view.CompactRevision()), Partial: len(call.End) > 0}
	span, rev := view.Span(), call.Revision
	if response.Partial {
		span = span.Intersect(keyspace.Span{Start: call.Start, End: call.End})
	}
	if rev < view.CompactRevision() && rev == view.Revision() {
		rev = 0 // The last revision of an idle shard is compacted, but it is still the newest state.
	}
	if response.Hash, rest, err = view.HashPart(ctx, span, response.CompactRevision, rev, maxBytes); err != nil {
		return nil, nil, fmt.Errorf("hash replica: %w", err)
	}
	if bytes.Equal(rest, span.End) {
		rest = nil
	}
	if bytes.Equal(span.Start, view.Span().Start) {
		response.LeaseState, response.LeaseHash, err = view.Leases()
	}
	return response, rest, err
}
