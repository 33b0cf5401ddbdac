package patience

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// Attempt bounds one request, after which another member may be asked.
	Attempt = 30 * time.Second
	// Shortest and Longest bound the pause between two tries, which doubles each time.
	Shortest = 50 * time.Millisecond
	Longest  = 2 * time.Second
)

// Patience says whom to tell about trouble. Its zero value tells nobody.
type Patience struct {
	// Server is how the log names whom it asks, such as "the source".
	Server string
	// OnTrouble is told each time when something failed that is tried again.
	OnTrouble func(error)
	Logger    *zap.Logger
}

// Do tries until it succeeds, fails for good, or ctx ends. what says what is tried, such as
// "reading keys".
func (p *Patience) Do(ctx context.Context, what string, try func(context.Context) error) error {
	for pause := Shortest; ; pause = min(2*pause, Longest) {
		attempt, cancel := context.WithTimeout(ctx, Attempt)
		err := try(attempt)
		cancel()
		if err == nil || ForGood(err) {
			return err
		}
		if err := p.Pause(ctx, what, err, pause); err != nil {
			return err
		}
	}
}

// Pause waits before another try, and tells about the trouble. It fails when ctx ends.
func (p *Patience) Pause(ctx context.Context, what string, err error, pause time.Duration) error {
	if ctx.Err() == nil {
		if p.Logger != nil {
			p.Logger.Warn(p.Server+" does not respond; retrying", zap.String("request", what), zap.Error(err))
		}
		if p.OnTrouble != nil {
			p.OnTrouble(fmt.Errorf("%s: %w", what, err))
		}
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s: %w: %w", what, context.Cause(ctx), err)
	}
}

// Final marks an error that no other try mends.
func Final(err error) error { return &finalError{err} }

type finalError struct{ err error }

func (e *finalError) Error() string { return e.err.Error() }
func (e *finalError) Unwrap() error { return e.err }

// ForGood tells whether an error stays the same however often one tries.
func ForGood(err error) bool {
	var final *finalError
	if errors.As(err, &final) {
		return true
	}
	if Is(err, rpctypes.ErrGRPCAuthOldRevision) || Is(err, rpctypes.ErrGRPCInvalidAuthToken) {
		return false // the client gets another token
	}
	switch CodeOf(err) {
	case codes.InvalidArgument, codes.NotFound, codes.PermissionDenied, codes.Unauthenticated,
		codes.FailedPrecondition, codes.OutOfRange, codes.Unimplemented:
		return true
	}
	return false
}

// Is tells whether an error is one that etcd names, as it comes over the wire or as the client
// returns it.
func Is(err, named error) bool {
	if err == nil {
		return false
	}
	text := rpctypes.ErrorDesc(named)
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		return known.Error() == text
	}
	return status.Convert(err).Message() == text
}

// CodeOf is the gRPC code of an error, also where the client has made an error of its own of it.
func CodeOf(err error) codes.Code {
	var known rpctypes.EtcdError
	if errors.As(err, &known) {
		return known.Code()
	}
	return status.Code(err)
}
