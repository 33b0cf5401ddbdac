package fence

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/pause"
)

// Settling is how long requests may still be in flight on a fenced kvd. Its members time them out
// sooner.
const Settling = 8 * time.Second

// Hold is like Raise, but also accepts a kvd source, for which it waits for Settling.
func Hold(ctx context.Context, client *clientv3.Client) (*Held, error) {
	held, err := Raise(ctx, client)
	if !errors.Is(err, ErrKvd) {
		return held, err
	}
	f := fence{client: client}
	if err := f.raise(ctx); err != nil {
		return nil, err
	}
	if !pause.For(ctx, Settling) {
		return nil, context.Cause(ctx)
	}
	// An earlier test could reach a member that has not applied the alarm yet.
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
