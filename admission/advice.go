package admission

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// WithAdvice attaches an explanation to one of etcd's errors. etcd's clients recognize an error by
// its exact text, so the explanation is a status detail, which kvctl prints.
func WithAdvice(known error, advice string) error {
	s, err := status.Convert(known).WithDetails(&errdetails.LocalizedMessage{Locale: "en", Message: advice})
	if err != nil {
		return known
	}
	return s.Err()
}

// MembershipError returns the error that etcd's clients expect for a failed membership change.
func MembershipError(ctx context.Context, err error) error {
	if _, ok := status.FromError(err); ok {
		return err
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	return rpctypes.ErrGRPCTimeout
}

// Bound validates a numeric field of a request. It replaces zero with the default (preset), and
// returns an error if the value exceeds maximum.
func Bound(amount *uint32, unit string, preset, maximum uint32) error {
	switch {
	case *amount == 0:
		*amount = preset
	case *amount > maximum:
		return status.Errorf(codes.InvalidArgument, "kvd: %d %s requested; the maximum is %d", *amount, unit, maximum)
	}
	return nil
}
