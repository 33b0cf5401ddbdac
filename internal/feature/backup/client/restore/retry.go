package restore

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/backoff"
)

// outageTimeout is how long a request may keep failing before the restore gives up.
const outageTimeout = 2 * time.Minute

// retry repeats an idempotent request during an outage, and for as long as the cluster is full.
func (j *job) retry(ctx context.Context, do func() error) error {
	delay := backoff.New(50*time.Millisecond, 2*time.Second)
	var since time.Time
	for {
		err := do()
		if since.IsZero() || errors.Is(rpctypes.Error(err), rpctypes.ErrNoSpace) {
			since = time.Now()
		}
		if !temporary(err) || time.Since(since) > outageTimeout {
			return err
		}
		j.progress.failure.Store(new(plain(err).Error()))
		if !delay.Wait(ctx) {
			return ctx.Err()
		}
	}
}

func temporary(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted:
		return true
	}
	return false
}

// plain converts a gRPC status to an error for the operator.
func plain(err error) error {
	switch s, ok := status.FromError(err); {
	case !ok:
		return err
	case s.Code() == codes.Unimplemented:
		return errors.New("the destination is not kvd, or runs an older release: upgrade it, or write a snapshot file with -o")
	default:
		return errors.New(s.Message())
	}
}
