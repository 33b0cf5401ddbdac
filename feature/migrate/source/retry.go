package source

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// This file retries requests to an etcd-compatible server until the server responds.
//
// It distinguishes errors that a retry may fix from permanent ones, such as a missing permission,
// an invalid request or compacted history. It must only be used for requests that are safe to
// repeat.

// Attempt is the timeout for one attempt of a request. The next attempt may go to another member.
const Attempt = 30 * time.Second

// Backoff returns the delays between the attempts of one request.
func Backoff() timeutil.Backoff { return timeutil.NewBackoff(50*time.Millisecond, 2*time.Second) }

// Retrier retries requests and reports the failures. The zero value reports nothing.
type Retrier struct {
	// OnTrouble is called for each failure that is retried.
	OnTrouble func(error)
}

// Do calls try until it succeeds, fails permanently, or ctx ends. what describes the request in
// errors, such as "reading keys".
func (p *Retrier) Do(ctx context.Context, what string, try func(context.Context) error) error {
	for delay := Backoff(); ; {
		attempt, cancel := context.WithTimeout(ctx, Attempt)
		err := try(attempt)
		cancel()
		if err == nil || Permanent(err) {
			return err
		}
		if err := p.Pause(ctx, what, err, delay.Next()); err != nil {
			return err
		}
	}
}

// Pause reports a failure and waits before the next attempt. It fails when ctx ends.
func (p *Retrier) Pause(ctx context.Context, what string, err error, delay time.Duration) error {
	if ctx.Err() == nil && p.OnTrouble != nil {
		p.OnTrouble(fmt.Errorf("%s: %w", what, err))
	}
	if !timeutil.Sleep(ctx, delay) {
		return fmt.Errorf("%s: %w: %w", what, context.Cause(ctx), err)
	}
	return nil
}

// Final marks an error as permanent.
func Final(err error) error { return &finalError{err} }

type finalError struct{ err error }

func (e *finalError) Error() string { return e.err.Error() }
func (e *finalError) Unwrap() error { return e.err }

// Permanent reports whether retrying cannot fix an error.
func Permanent(err error) bool {
	if _, ok := errors.AsType[*finalError](err); ok || TooLarge(err) {
		return true
	}
	if IsError(err, rpctypes.ErrGRPCAuthOldRevision) || IsError(err, rpctypes.ErrGRPCInvalidAuthToken) {
		return false // the client logs in again
	}
	switch CodeOf(err) {
	case codes.InvalidArgument, codes.NotFound, codes.PermissionDenied, codes.Unauthenticated,
		codes.FailedPrecondition, codes.OutOfRange, codes.Unimplemented:
		return true
	}
	return false
}

// TooLarge reports whether a request or its response exceeds a size limit.
func TooLarge(err error) bool {
	return IsError(err, rpctypes.ErrGRPCRequestTooLarge) || CodeOf(err) == codes.ResourceExhausted && strings.Contains(err.Error(), "larger than max")
}

// IsError reports whether err is the named etcd error, either as a gRPC status or as clientv3
// converts it.
func IsError(err, named error) bool {
	if err == nil {
		return false
	}
	text := rpctypes.ErrorDesc(named)
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return known.Error() == text
	}
	return status.Convert(err).Message() == text
}

// CodeOf returns the gRPC code of an error, even if clientv3 has converted it to an EtcdError.
func CodeOf(err error) codes.Code {
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return known.Code()
	}
	return status.Code(err)
}

// Sleep waits for d. It returns the cause if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) error {
	if timeutil.Sleep(ctx, d) {
		return nil
	}
	return context.Cause(ctx)
}
