package replay

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/syncutil"
)

// quietPeriod is how long kvd's revision must stay unchanged after writes are fenced, before the
// cutover continues. It exceeds the members' request timeout, so no write is still in flight
// afterward.
const quietPeriod = 8 * time.Second

// fitsPause reports whether the revisions that arrived during a round of replay should take less
// than quietPeriod. The round must have been short, because they may be larger than its own.
func fitsPause(arrived, replayed int64, took time.Duration) bool {
	return arrived == 0 || took < quietPeriod/2 && arrived <= 2*replayed
}

// ErrClosed means that a rollback failed and left kvd fenced. Calling Turn again finishes it.
var ErrClosed = errors.New("the rollback was interrupted, and kvd stays fenced")

// errTurned stops the replication when the etcd is ready to take over.
var errTurned = errors.New("the etcd has taken over")

// Turn rolls a migration back from kvd to etcd. It replicates like RunRollback until etcd has
// caught up. It then blocks kvd's writes with the fence, waits until all writes in flight are
// replicated, and lets proxies switch to etcd. After that, kvd stays fenced. If Turn fails or ctx
// ends before the switch, the fence is lifted, unless an earlier attempt may have switched. Turn
// changes nothing if the rollback is already complete.
func Turn(ctx context.Context, cfg RollbackConfig) (revision int64, err error) {
	ctx = reqctx.AcceptStale(ctx) // an earlier attempt may have sealed kvd
	c := newReplicator(cfg)
	f, err := c.checkFences(ctx)
	if finished, ok := errors.AsType[*FinishedError](err); ok {
		return finished.Revision, nil
	}
	if err != nil {
		return 0, err
	}
	if err := f.kvdOwner.Check(f.kvd); err != nil {
		return 0, fmt.Errorf("cannot fence kvd: %w", err)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	caught := make(chan struct{}, 1)
	tell := cfg.OnProgress
	c.OnProgress = func(p RollbackProgress) {
		if p.CaughtUp {
			syncutil.Wake(caught)
		}
		if tell != nil {
			tell(p)
		}
	}
	ended := make(chan error, 1)
	go func() { ended <- c.replicate(ctx) }()
	select {
	case <-caught:
	case err := <-ended:
		if f.kvd.Stands() {
			err = fmt.Errorf("%w: %w", ErrClosed, err)
		}
		return 0, err
	}

	// Until this attempt has taken the fence over, another attempt may have switched.
	closed := f.kvd.Stands()
	defer func() {
		if !closed {
			opening, end := context.WithTimeout(context.WithoutCancel(ctx), source.Attempt)
			defer end()
			f.kvdOwner.Earlier, f.kvdOwner.Shared = nil, nil // any other claim is now that of a later attempt
			failed := f.kvdOwner.Lift(opening, cfg.From)
			closed, err = failed != nil, errors.Join(err, failed)
		}
		if closed && err != nil {
			err = fmt.Errorf("%w: %w", ErrClosed, err)
		}
	}()
	sealed, err := f.kvdOwner.Acquire(ctx, cfg.From)
	if err != nil {
		closed = closed || sealed
		return 0, fmt.Errorf("fencing kvd: %w", err)
	}
	closed = sealed
	last, since := int64(0), time.Now()
	ticker := time.NewTicker(100 * time.Millisecond)
	defer ticker.Stop()
	for {
		current, err := c.from.Revision(ctx)
		if err != nil {
			return 0, err
		}
		if current != last {
			last, since = current, time.Now()
		}
		if time.Since(since) >= quietPeriod && c.reached.Load() >= last {
			break
		}
		select {
		case <-ticker.C:
		case err := <-ended:
			return 0, err
		}
	}
	// Users can change without a revision, and another client may have written during the pause.
	if err := c.copyUsers(ctx); err != nil {
		return 0, err
	}
	if _, err := c.etcdRevision(ctx); err != nil {
		return 0, err
	}
	if err := f.kvdOwner.Seal(ctx, cfg.From, last); err != nil {
		return 0, err
	}
	cancel(errTurned)
	if err := <-ended; !errors.Is(err, errTurned) {
		return 0, err
	}
	// From here on, clients may write to the etcd. kvd must therefore keep rejecting writes (stay
	// fenced), even if fence.Release fails.
	closed = true
	releasing, end := context.WithTimeout(context.WithoutCancel(ctx), source.Attempt)
	defer end()
	return last, fence.Release(releasing, cfg.To)
}
