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
	// maxSources is how many standbys may copy or compare their whole source at once.
	maxSources = 4
	// snapshotLease is how long a snapshot may hold its slot. The slot is then released
	// automatically, so that one hanging upload does not block other tenants' snapshots.
	snapshotLease = 5 * time.Minute
)

// SnapshotSlots limits the base snapshots that the tenants of a host take concurrently. The zero
// value is ready to use.
type SnapshotSlots struct {
	once           sync.Once
	bases, sources chan struct{}
}

func (s *SnapshotSlots) init() {
	s.bases, s.sources = make(chan struct{}, maxSnapshots), make(chan struct{}, maxSources)
}

// Acquire waits for a slot for a base snapshot.
func (s *SnapshotSlots) Acquire(ctx context.Context) (release func(), err error) {
	s.once.Do(s.init)
	return acquire(ctx, s.bases)
}

// AcquireSource waits for a slot for reading a standby's source. These slots are separate, so that
// slow sources do not delay backups.
func (s *SnapshotSlots) AcquireSource(ctx context.Context) (release func(), err error) {
	s.once.Do(s.init)
	return acquire(ctx, s.sources)
}

func acquire(ctx context.Context, taken chan struct{}) (release func(), err error) {
	select {
	case taken <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	expiry := time.AfterFunc(snapshotLease, func() { <-taken })
	return func() {
		if expiry.Stop() {
			<-taken
		}
	}, nil
}
