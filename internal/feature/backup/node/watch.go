package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/watch"
)

// progressEvery is how often the archiver requests a progress notification from its watch. It needs
// them because revisions without changes produce no events.
const progressEvery = 2 * time.Second

// fromHub implements Config.Watch with a member's watch hub. oldest returns the first revision that
// replicas retain, which may already be compacted for clients. A slow consumer catches up from
// disk.
func fromHub(hub *watch.Hub, oldest func() int64) func(context.Context, int64, func([]*mvccpb.Event, int64) error) error {
	return func(ctx context.Context, from int64, fn func([]*mvccpb.Event, int64) error) error {
		stream := hub.NewInnerStream()
		defer stream.Close()
		ctx, cancel := context.WithCancel(auth.Exempt(ctx))
		defer cancel()
		all := []byte{0}
		if err := stream.CreatePast(ctx, &etcdserverpb.WatchCreateRequest{Key: all, RangeEnd: all, StartRevision: from}, oldest()); err != nil {
			return err
		}
		asked := make(chan struct{})
		go func() {
			defer close(asked)
			for timeutil.Sleep(ctx, progressEvery) {
				if stream.Progress(ctx) != nil {
					return
				}
			}
		}()
		defer func() { <-asked }()
		defer cancel()
		err := stream.Run(ctx, func(r *watch.Response) error {
			switch {
			case r.Canceled && r.CompactRevision > 0:
				return fmt.Errorf("%w up to revision %d", ErrCompacted, r.CompactRevision)
			case r.Canceled:
				return fmt.Errorf("the watch of all keys ended: %s", r.CancelReason)
			case r.Created: // its revision does not indicate which events were delivered
				return nil
			}
			return fn(r.Events(), r.Revision)
		})
		if err == nil {
			err = errors.New("the watch of all keys ended")
		}
		return err
	}
}
