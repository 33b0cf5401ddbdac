package fence

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// Settling is how long Hold waits after fencing a kvd source, so that writes in flight can finish.
// It is longer than the members' request timeout.
const Settling = 8 * time.Second

// Hold blocks the source's writes like Raise, but also accepts a kvd source. For kvd, it
// additionally waits for the duration Settling, so that writes in flight finish.
func (o *Owner) Hold(ctx context.Context, client *clientv3.Client) (*Held, error) {
	held, err := o.Raise(ctx, client)
	if !errors.Is(err, ErrKvd) {
		return held, err
	}
	f := fence{client: client}
	if _, err := o.Acquire(ctx, client); err != nil {
		return nil, err
	}
	if !timeutil.Sleep(ctx, Settling) {
		return nil, context.Cause(ctx)
	}
	// Test the fence only after the wait. An earlier probe write could reach a member that has not
	// applied the alarm yet.
	if err := f.prove(ctx); err != nil {
		return nil, err
	}
	return f.last(ctx)
}

// IsKvd reports whether a cluster is kvd.
func IsKvd(ctx context.Context, client *clientv3.Client) (bool, error) {
	err := (&fence{client: client}).refuseKvd(ctx)
	if errors.Is(err, ErrKvd) {
		return true, nil
	}
	return false, err
}
