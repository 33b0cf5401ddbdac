package replay

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// pollInterval is how often the source is polled for new, expired and revoked leases.
	pollInterval = time.Second
	// orphan is the TTL of a placeholder lease in the destination. A placeholder is granted if a
	// copied key refers to a lease that has already expired or been revoked at the source. It is
	// revoked as soon as its keys are deleted.
	orphan = time.Hour
	// grants limits the number of concurrent LeaseGrant requests.
	grants = 16
)

// leaseMirror mirrors the source's leases in the destination.
type leaseMirror struct {
	from    *source.Source
	to      *clientv3.Client
	retrier *source.Retrier
	// ctx is the context for all lease keep-alives. They stop when it ends.
	ctx context.Context

	mu struct {
		sync.Mutex
		// held maps each lease that is kept alive to the function that stops its keep-alives.
		held map[int64]context.CancelFunc
		// ended maps each lease that expired or was revoked at the source to a source revision at
		// which all its keys had been deleted.
		ended map[int64]int64
	}
}

// newLeaseMirror returns an empty leaseMirror, which keeps its leases alive until ctx ends.
func newLeaseMirror(ctx context.Context, from *source.Source, to *clientv3.Client, p *source.Retrier) *leaseMirror {
	l := &leaseMirror{from: from, to: to, retrier: p, ctx: ctx}
	l.mu.held, l.mu.ended = map[int64]context.CancelFunc{}, map[int64]int64{}
	return l
}

// ensureEvents calls Ensure for the keys of events.
func (l *leaseMirror) ensureEvents(ctx context.Context, events []*mvccpb.Event) error {
	kvs := make([]*mvccpb.KeyValue, len(events))
	for i, event := range events {
		kvs[i] = event.Kv
	}
	return l.Ensure(ctx, kvs...)
}

// Ensure grants, in the destination, the leases that the given keys are attached to. Call it before
// writing the keys.
func (l *leaseMirror) Ensure(ctx context.Context, kvs ...*mvccpb.KeyValue) error {
	var unknown []int64
	l.mu.Lock()
	seen := map[int64]bool{}
	for _, kv := range kvs {
		if id := kv.Lease; id != 0 && l.mu.held[id] == nil && !seen[id] {
			seen[id] = true
			unknown = append(unknown, id)
		}
	}
	l.mu.Unlock()
	if len(unknown) == 0 {
		return nil
	}
	living, err := l.from.LeasesOf(ctx, unknown...)
	if err != nil {
		return err
	}
	for _, lease := range living {
		delete(seen, lease.ID)
	}
	for id := range seen {
		living = append(living, source.Lease{ID: id, Granted: orphan})
	}
	return l.hold(ctx, living)
}

// Adopt starts sending keep-alives for leases that already exist in the destination.
func (l *leaseMirror) Adopt(ids ...int64) {
	for _, id := range ids {
		l.keep(id)
	}
}

// hold grants the leases that the destination lacks, and keeps all of them alive.
func (l *leaseMirror) hold(ctx context.Context, leases []source.Lease) error {
	calls, callCtx := errgroup.WithContext(ctx)
	calls.SetLimit(grants)
	for _, lease := range leases {
		calls.Go(func() error {
			err := l.retrier.Do(callCtx, "granting a lease", func(ctx context.Context) error {
				err := grant(ctx, l.to, lease)
				if errors.Is(rpctypes.Error(err), rpctypes.ErrLeaseExist) {
					return nil
				}
				return err
			})
			if err != nil {
				return fmt.Errorf("lease %x: %w", lease.ID, err)
			}
			l.keep(lease.ID)
			return nil
		})
	}
	return calls.Wait()
}

// keep sends keep-alives for a lease to the destination, until Reached revokes the lease.
// The etcd client shares one stream among the keep-alives of all leases.
func (l *leaseMirror) keep(id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.held[id] != nil {
		return
	}
	ctx, cancel := context.WithCancel(l.ctx)
	l.mu.held[id] = cancel
	go func() {
		// The client ends the keep-alives if the lease is missing or the destination is down.
		for range timeutil.Every(ctx, pollInterval/2) {
			if answers, err := l.to.KeepAlive(ctx, clientv3.LeaseID(id)); err == nil {
				for range answers {
				}
			}
		}
	}()
}

// Follow polls the source's leases until ctx ends. It grants new leases in the destination, and
// records expired or revoked ones so that Reached can revoke them.
func (l *leaseMirror) Follow(ctx context.Context) error {
	for range timeutil.Every(ctx, pollInterval) {
		if err := l.lookOnce(ctx); err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

func (l *leaseMirror) lookOnce(ctx context.Context) error {
	l.mu.Lock()
	held := slices.Collect(maps.Keys(l.mu.held))
	l.mu.Unlock()
	found, err := l.from.CompareLeases(ctx, held)
	if err != nil {
		return err
	}
	if err := l.hold(ctx, found.Granted); err != nil || len(found.Ended) == 0 {
		return err
	}
	// Read the source's current revision. The leases that have ended lost their keys at or before
	// this revision.
	revision, err := l.from.Revision(ctx)
	if err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, id := range found.Ended {
		if l.mu.ended[id] == 0 {
			l.mu.ended[id] = revision
		}
	}
	return nil
}

// Reached revokes, in the destination, the leases that have ended at the source and whose keys were
// deleted at or before revision. Call it when the destination has all changes up to that revision.
func (l *leaseMirror) Reached(ctx context.Context, revision int64) error {
	var over []int64
	l.mu.Lock()
	for id, at := range l.mu.ended {
		if at <= revision {
			over = append(over, id)
		}
	}
	l.mu.Unlock()
	for _, id := range over {
		err := l.retrier.Do(ctx, "revoking a lease", func(ctx context.Context) error {
			left, err := l.to.TimeToLive(ctx, clientv3.LeaseID(id), clientv3.WithAttachedKeys())
			if err != nil || left.TTL < 0 || len(left.Keys) > 0 {
				return err // keep a lease to which other clients have attached keys
			}
			_, err = l.to.Revoke(ctx, clientv3.LeaseID(id))
			if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return nil
			}
			return err
		})
		if err != nil {
			return err
		}
		l.mu.Lock()
		if cancel := l.mu.held[id]; cancel != nil {
			cancel()
		}
		delete(l.mu.held, id)
		delete(l.mu.ended, id)
		l.mu.Unlock()
	}
	return nil
}

func grant(ctx context.Context, to *clientv3.Client, lease source.Lease) error {
	_, err := etcdserverpb.NewLeaseClient(to.ActiveConnection()).
		LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: lease.ID, TTL: int64(lease.Granted / time.Second)})
	return err
}
