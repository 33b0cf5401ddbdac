package back

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/alarmid"
	"github.com/kvd-io/kvd/internal/notify"
	"github.com/kvd-io/kvd/internal/procedure/migrate/fence"
	"github.com/kvd-io/kvd/internal/procedure/migrate/internal/retry"
)

// quietPeriod is how long kvd's revision must stay unchanged after writes are fenced, before the
// cutover continues. It exceeds the members' request timeout, so no write is still in flight
// afterward.
const quietPeriod = 8 * time.Second

// errTurned stops the replication when the etcd is ready to take over.
var errTurned = errors.New("the etcd has taken over")

// Turn rolls a migration back from kvd to etcd. It replicates like Run until etcd has caught up. It
// then blocks kvd's writes with the fence, waits until all writes in flight are replicated, and
// lets proxies switch to etcd. After that, kvd stays fenced. If Turn fails or ctx ends before the
// switch, the fence is lifted.
func Turn(ctx context.Context, kvd *clientv3.Client, cfg Config) (revision int64, err error) {
	stopsRenewals, err := fence.CanStopRenewals(ctx, kvd)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var reached atomic.Int64
	caught := make(chan struct{}, 1)
	tell := cfg.OnProgress
	cfg.OnProgress = func(p Progress) {
		reached.Store(p.Reached)
		if p.Reached >= p.Current {
			notify.Wake(caught)
		}
		if tell != nil {
			tell(p)
		}
	}
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, cfg) }()
	select {
	case <-caught:
	case err := <-ended:
		return 0, err
	}

	closed := false
	defer func() {
		if !closed {
			opening, end := context.WithTimeout(context.WithoutCancel(ctx), retry.Attempt)
			defer end()
			err = errors.Join(err, fence.Lift(opening, kvd))
		}
	}()
	if err := raiseFence(ctx, kvd); err != nil {
		return 0, fmt.Errorf("fencing kvd: %w", err)
	}
	last, since := int64(0), time.Now()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		current, err := cfg.From.Revision(ctx)
		if err != nil {
			return 0, err
		}
		if current != last {
			last, since = current, time.Now()
		}
		if time.Since(since) >= quietPeriod && reached.Load() >= last {
			break
		}
		select {
		case <-ticker.C:
		case err := <-ended:
			return 0, err
		}
	}
	if stopsRenewals {
		if err := fence.StopRenewals(ctx, kvd, last); err != nil {
			return 0, err
		}
	}
	cancel(errTurned)
	if err := <-ended; !errors.Is(err, errTurned) {
		return 0, err
	}
	// From here on, clients may write to the etcd. kvd must therefore keep rejecting writes (stay
	// fenced), even if fence.Release fails.
	closed = true
	releasing, end := context.WithTimeout(context.WithoutCancel(ctx), retry.Attempt)
	defer end()
	return last, fence.Release(releasing, cfg.To)
}

// raiseFence makes kvd reject new writes.
func raiseFence(ctx context.Context, kvd *clientv3.Client) error {
	p := retry.Retrier{Server: "kvd"}
	return p.Do(ctx, "changing the alarm that fences kvd", func(ctx context.Context) error {
		_, err := etcdserverpb.NewMaintenanceClient(kvd.ActiveConnection()).
			Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_ACTIVATE, MemberID: alarmid.Fence, Alarm: etcdserverpb.AlarmType_CORRUPT})
		return err
	})
}
