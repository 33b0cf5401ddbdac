package source

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
)

// Lease is a lease of the source.
type Lease struct {
	ID int64
	// Granted is the lease's TTL.
	Granted time.Duration
	// Left is the remaining time when the lease was read, rounded down to seconds.
	Left time.Duration
}

// leaseCalls is how many leases are queried concurrently. Each takes a round trip.
const leaseCalls = 256

// Leases returns all current leases, sorted by ID. Leases cannot be read at a past revision, so a
// key that was read earlier may refer to a lease that is not in the result. Such a lease has ended,
// and a later revision deletes the key.
func (s *Source) Leases(ctx context.Context) ([]Lease, error) {
	ids, err := s.LeaseIDs(ctx)
	if err != nil {
		return nil, err
	}
	return s.LeasesOf(ctx, ids...)
}

// LeaseChanges is the difference between the source's leases and those that a destination has.
type LeaseChanges struct {
	// Live lists all leases of the source, and Granted those that the destination lacks.
	Live    []int64
	Granted []Lease
	// Ended lists the destination's leases that have expired or been revoked at the source.
	Ended []int64
}

// CompareLeases compares the source's leases with the known ones, which the caller must have listed
// before this call. It queries the TTL only of leases that are not known.
func (s *Source) CompareLeases(ctx context.Context, known []int64) (c LeaseChanges, err error) {
	if c.Live, err = s.LeaseIDs(ctx); err != nil {
		return c, err
	}
	c.Ended = without(known, c.Live)
	c.Granted, err = s.LeasesOf(ctx, without(c.Live, known)...)
	return c, err
}

// without returns the IDs that are not in other.
func without(ids, other []int64) []int64 {
	other = slices.Sorted(slices.Values(other))
	return slices.DeleteFunc(slices.Clone(ids), func(id int64) bool {
		_, found := slices.BinarySearch(other, id)
		return found
	})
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

// lease returns a lease, or nil if it does not exist.
func (s *Source) lease(ctx context.Context, id int64) (lease *Lease, err error) {
	err = s.retrier.Do(ctx, "reading a lease", func(ctx context.Context) error {
		resp, err := s.lessor().LeaseTimeToLive(ctx, &etcdserverpb.LeaseTimeToLiveRequest{ID: id})
		if err != nil {
			return err
		}
		// Return the lease even if its remaining TTL has run out. An expired lease still exists
		// until the source has deleted its keys.
		if resp.GrantedTTL > 0 {
			lease = &Lease{ID: id, Granted: time.Duration(resp.GrantedTTL) * time.Second, Left: time.Duration(max(resp.TTL, 0)) * time.Second}
		}
		return s.same(resp.Header)
	})
	return lease, err
}

func (s *Source) lessor() etcdserverpb.LeaseClient {
	return etcdserverpb.NewLeaseClient(s.conn())
}

// LeaseIDs returns the IDs of all leases.
func (s *Source) LeaseIDs(ctx context.Context) (ids []int64, err error) {
	err = s.retrier.Do(ctx, "listing leases", func(ctx context.Context) error {
		resp, err := s.lessor().LeaseLeases(ctx, &etcdserverpb.LeaseLeasesRequest{}, grpc.MaxCallRecvMsgSize(math.MaxInt32))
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
