package host

import (
	"context"
	"sync"
	"time"
)

const (
	// maxSnapshots is how many tenants may store a base snapshot for their backup at once. Each
	// snapshot needs tens of MiB.
	maxSnapshots = 2
	// snapshotLease is how long a snapshot may hold its slot. The slot is then released
	// automatically, so that one hanging upload does not block other tenants' snapshots.
	snapshotLease = 5 * time.Minute
)

// SnapshotSlots limits the base snapshots that the tenants of a host take concurrently. The zero
// value is ready to use.
type SnapshotSlots struct {
	once  sync.Once
	taken chan struct{}
}

// Acquire waits for a slot.
func (s *SnapshotSlots) Acquire(ctx context.Context) (release func(), err error) {
	s.once.Do(func() { s.taken = make(chan struct{}, maxSnapshots) })
	select {
	case s.taken <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	expiry := time.AfterFunc(snapshotLease, func() { <-s.taken })
	return func() {
		if expiry.Stop() {
			<-s.taken
		}
	}, nil
}
