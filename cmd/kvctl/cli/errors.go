package cli

import (
	"context"
	"errors"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// IsTimeout reports whether the client or the server stopped waiting for an operation.
func IsTimeout(err error) bool {
	etcd := rpctypes.Error(err)
	return errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded || errors.As(err, new(timeoutError)) ||
		errors.Is(etcd, rpctypes.ErrTimeout) || errors.Is(etcd, rpctypes.ErrTimeoutDueToLeaderFail) || errors.Is(etcd, rpctypes.ErrTimeoutDueToConnectionLost)
}

// timeoutError marks a timeout whose gRPC status ExplainError has removed.
type timeoutError struct{ error }

// ExplainError converts a gRPC status to a readable error with etcdctl's exit code.
func ExplainError(err error) error {
	answered, ok := status.FromError(err)
	if err == nil || !ok {
		return err
	}
	lines := strings.Split(answered.Message(), "\n") // joined errors have several
	for i, line := range lines {
		lines[i] = output.OneLine(line)
	}
	message := strings.Join(lines, "\n")
	if IsTimeout(answered.Err()) {
		return WithExitCode(cobrautl.ExitBadConnection, timeoutError{errors.New(message)})
	}
	switch answered.Code() {
	case codes.Unimplemented:
		return WithExitCode(cobrautl.ExitBadFeature, errors.New(
			"the server does not support this command: it is not kvd, or runs an older release"))
	case codes.Unavailable:
		return WithExitCode(cobrautl.ExitBadConnection, errors.New(message))
	case codes.InvalidArgument:
		return WithExitCode(cobrautl.ExitBadArgs, errors.New(message))
	default:
		return errors.New(message)
	}
}

// ExplainTenantError replaces the error of an endpoint that does not support tenants.
func ExplainTenantError(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return WithExitCode(cobrautl.ExitBadFeature, errors.New("the endpoint does not support tenants: it is itself a tenant, an older kvd, or etcd"))
	}
	return err
}

// WithExitCode returns an error that has the text of err and makes kvctl exit with the given code.
func WithExitCode(code int, err error) error { return &codedError{code, err} }

// ExitCodeOf returns the process's exit code for an error.
func ExitCodeOf(err error) int {
	var coded *codedError
	switch {
	case err == nil:
		return cobrautl.ExitSuccess
	case errors.As(err, &coded):
		return coded.code
	default:
		return cobrautl.ExitError
	}
}

// codedError is an error with etcdctl's exit code for its kind of failure.
type codedError struct {
	code int
	err  error
}

func (e *codedError) Error() string { return e.err.Error() }

func (e *codedError) Unwrap() error { return e.err }
