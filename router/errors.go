package router

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

var (
	// errNoRoute means that the range map or the shard's owner is not known yet.
	errNoRoute = errors.New("no owner is known")
	// errTimeout means that the server-side request timeout has expired.
	errTimeout = errors.New("request timeout")
	// errClosed means that the router was closed.
	errClosed = errors.New("router is closed")
)

// verdict classifies an error, to decide whether the request can be retried.
type verdict int

const (
	// final means that the request is not retried, and the error is returned to the client.
	final verdict = iota
	// stale means that the route was out of date. The error carries newer routing information for a
	// retry.
	stale
	// later means that the shard cannot serve the request now. Nothing was written, so the request
	// can be retried later.
	later
	// unknown means that the request may or may not have been executed.
	unknown
)

// judge classifies an error from a shard or the transport. An unrecognized error is final, because
// retrying a write might not be safe.
func judge(err error) verdict {
	var notOwner *shard.NotOwnerError
	var wrongRange *shard.WrongRangeError
	var ambiguous *shard.AmbiguousError
	var notServing *ownership.ErrNotServing
	switch {
	case errors.As(err, &ambiguous), errors.Is(err, link.ErrConnectionLost):
		return unknown
	case errors.As(err, &wrongRange), errors.As(err, &notOwner):
		return stale
	case errors.Is(err, shard.ErrSpanMoving), errors.Is(err, shard.ErrClosed), errors.Is(err, errNoRoute),
		errors.Is(err, link.ErrNoReplica), errors.Is(err, peer.ErrNotConnected), errors.As(err, &notServing),
		errors.Is(err, ownership.ErrNoSequencer):
		return later
	}
	return final
}

// clientError converts an error to the gRPC code and message that etcd clients expect.
func clientError(err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, errTimeout) {
		return timeoutError(err)
	}
	// If err wraps a gRPC status, such as an rpctypes error, return only that status. etcd clients
	// recognize errors by their exact text.
	var st interface{ GRPCStatus() *status.Status }
	// An AmbiguousError means that the write may have been applied. Do not return a gRPC status
	// that it wraps, because that status would tell the client that nothing was written.
	ambiguous := errors.As(err, new(*shard.AmbiguousError))
	if errors.As(err, &st) && !errors.Is(err, ErrStaleView) && !ambiguous {
		return st.GRPCStatus().Err()
	}
	var damaged *shard.CorruptError
	var etcd rpctypes.EtcdError
	switch {
	case errors.As(err, &etcd) && !ambiguous:
		return status.Error(etcd.Code(), etcd.Error())
	case errors.Is(err, context.Canceled):
		return context.Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return context.DeadlineExceeded
	case errors.Is(err, link.ErrConnectionLost):
		return rpctypes.ErrGRPCTimeoutDueToConnectionLost
	case ambiguous:
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	case errors.As(err, &damaged):
		return status.Error(codes.DataLoss, fmt.Sprintf("kvd: %v", damaged))
	case errors.Is(err, peer.ErrBacklog):
		return rpctypes.ErrGRPCRequestTooManyRequests
	case errors.Is(err, mvcc.ErrCompacted):
		return rpctypes.ErrGRPCCompacted
	case errors.Is(err, mvcc.ErrFutureRevision):
		return rpctypes.ErrGRPCFutureRev
	case errors.Is(err, errClosed), errors.Is(err, shard.ErrClosed), errors.Is(err, peer.ErrClosed):
		return rpctypes.ErrGRPCStopped
	case errors.Is(err, ownership.ErrNoSequencer), errors.Is(err, errNoRoute):
		return rpctypes.ErrGRPCNoLeader
	case errors.Is(err, errSplit), errors.Is(err, ErrStaleView), judge(err) != final:
		// The shard's range or owner was changing, and nothing was written.
		return rpctypes.ErrGRPCLeaderChanged
	}
	return status.Error(codes.Unknown, fmt.Sprintf("kvd: %v", err))
}

// timeoutError returns the client error for a request that timed out. The cause is not passed on,
// because it is internal and may be a gRPC status from another member.
func timeoutError(err error) error {
	var ambiguous *shard.AmbiguousError
	switch {
	case errors.Is(err, link.ErrConnectionLost):
		return rpctypes.ErrGRPCTimeoutDueToConnectionLost
	case errors.As(err, &ambiguous):
		return rpctypes.ErrGRPCTimeoutDueToLeaderFail
	}
	return rpctypes.ErrGRPCTimeout
}

// endOf returns the error for a request that timed out while it waited for a retry. It wraps
// errTimeout and, if it is not nil, the error that caused the wait.
func endOf(cause error) error {
	if cause == nil {
		return errTimeout
	}
	return fmt.Errorf("%w: %w", errTimeout, cause)
}
