package source

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
)

// Lease is a lease of the source.
type Lease struct {
	ID int64
	// Granted is the time that it was granted for, and that a keep-alive gives it again.
	Granted time.Duration
	// Left is what was left of it when it was asked for, in whole seconds, which are cut off.
	Left time.Duration
}

// leaseCalls is how many leases are asked about at once.
const leaseCalls = 16

// Leases returns all leases, sorted by ID. The lease API has no revisions. A lease that a key
// refers to but that is missing here has ended, and a later revision deletes that key.
func (s *Source) Leases(ctx context.Context) ([]Lease, error) {
	ids, err := s.LeaseIDs(ctx)
	if err != nil {
		return nil, err
	}
	return s.LeasesOf(ctx, ids...)
}

// LeasesOf returns the given leases, omitting those that have ended.
func (s *Source) LeasesOf(ctx context.Context, ids ...int64) ([]Lease, error) {
	var mu sync.Mutex
	var leases []Lease
	calls, callCtx := errgroup.WithContext(ctx)
	calls.SetLimit(leaseCalls)
	for _, id := range ids {
		calls.Go(func() error {
			lease, err := s.lease(callCtx, id)
			if err != nil || lease == nil {
				return err
			}
			mu.Lock()
			defer mu.Unlock()
			leases = append(leases, *lease)
			return nil
		})
	}
	if err := calls.Wait(); err != nil {
		return nil, err
	}
	slices.SortFunc(leases, func(a, b Lease) int { return cmp.Compare(a.ID, b.ID) })
	return leases, nil
}

// lease asks about one lease; nil if there is none.
func (s *Source) lease(ctx context.Context, id int64) (lease *Lease, err error) {
	err = s.retrier.Do(ctx, "reading a lease", func(ctx context.Context) error {
		resp, err := s.lessor().LeaseTimeToLive(ctx, &etcdserverpb.LeaseTimeToLiveRequest{ID: id})
		if err != nil {
			return err
		}
		// One whose time is over is there until a revision deletes its keys.
		if resp.GrantedTTL > 0 {
			lease = &Lease{ID: id, Granted: time.Duration(resp.GrantedTTL) * time.Second, Left: time.Duration(max(resp.TTL, 0)) * time.Second}
		}
		return s.same(resp.Header)
	})
	return lease, err
}

func (s *Source) lessor() etcdserverpb.LeaseClient {
	return etcdserverpb.NewLeaseClient(s.cfg.Client.ActiveConnection())
}

// LeaseIDs lists the leases that there are.
func (s *Source) LeaseIDs(ctx context.Context) (ids []int64, err error) {
	err = s.retrier.Do(ctx, "listing leases", func(ctx context.Context) error {
		resp, err := s.lessor().LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{})
		if err != nil {
			return err
		}
		ids = make([]int64, len(resp.Leases))
		for i, lease := range resp.Leases {
			ids[i] = lease.ID
		}
		return s.same(resp.Header)
	})
	return ids, err
}

// LeaseChange is what became of the leases since the last one.
type LeaseChange struct {
	Granted []Lease
	// Ended are the ids of those that expired or were revoked.
	Ended []int64
}

// FollowLeases hands over all leases, and then what changes about them, until ctx ends or fn fails.
// It looks each time that the interval has passed, so a lease that lives shorter may be missed.
func (s *Source) FollowLeases(ctx context.Context, interval time.Duration, fn func(LeaseChange) error) error {
	known := map[int64]bool{}
	return every(ctx, interval, func(first bool) error {
		ids, err := s.LeaseIDs(ctx)
		if err != nil {
			return err
		}
		var change LeaseChange
		there := make(map[int64]bool, len(ids))
		var unknown []int64
		for _, id := range ids {
			there[id] = true
			if !known[id] {
				unknown = append(unknown, id)
			}
		}
		for id := range known {
			if !there[id] {
				change.Ended = append(change.Ended, id)
			}
		}
		slices.Sort(change.Ended)
		if change.Granted, err = s.LeasesOf(ctx, unknown...); err != nil {
			return err
		}
		for _, id := range change.Ended {
			delete(known, id)
		}
		for _, lease := range change.Granted {
			known[lease.ID] = true
		}
		if !first && len(change.Granted) == 0 && len(change.Ended) == 0 {
			return nil
		}
		return fn(change)
	})
}

// every calls fn at once, and then each time that the interval has passed, until it fails or ctx
// ends.
func every(ctx context.Context, interval time.Duration, fn func(first bool) error) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for first := true; ; first = false {
		if err := fn(first); err != nil {
			return err
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
