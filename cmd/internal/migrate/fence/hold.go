package fence

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Settling is how long requests may still be under way at a kvd that has the alarm: its members
// give up on each of them before that.
const Settling = 8 * time.Second

// Hold is Raise for any source. Where that is kvd it takes longer by Settling.
func Hold(ctx context.Context, client *clientv3.Client) (*Held, error) {
	held, err := Raise(ctx, client)
	if !errors.Is(err, ErrKvd) {
		return held, err
	}
	f := fence{client: client}
	if err := f.raise(ctx); err != nil {
		return nil, err
	}
	timer := time.NewTimer(Settling)
	defer timer.Stop()
	select {
	case <-timer.C:
		return f.last(ctx)
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// IsKvd tells whether a cluster is kvd.
func IsKvd(ctx context.Context, client *clientv3.Client) (bool, error) {
	err := (&fence{client: client}).refuseKvd(ctx)
	if errors.Is(err, ErrKvd) {
		return true, nil
	}
	return false, err
}
