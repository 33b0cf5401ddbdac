package multiraft

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/internal/base/notify"
	"github.com/kvd-io/kvd/internal/base/timeutil"
)

// A step worker does nothing else while it writes and syncs large entries, so a tenant with large
// writes would delay the small writes of all tenants on its worker. Its groups therefore run on
// spare workers for as long as they write large entries. All other groups stay on few workers,
// where they share their syncs.

const (
	// largeWriteBytes is the size from which the entries of one step count as a large write.
	largeWriteBytes = 256 << 10
	// largeWriterTicks is how many Raft ticks a group stays on a spare worker after a large write.
	// It is short (2 s by default), because small writes need more syncs in the meantime.
	largeWriterTicks = 10
	// moveInterval is the shortest time between moves. Each move makes all of Dragonboat's workers
	// list all replicas.
	moveInterval = 250 * time.Millisecond
)

// largeWriters tracks the tenants' groups that have recently made a large write.
type largeWriters struct {
	h    *Host
	wake chan struct{}
	// moving is locked during a move, and read-locked to stop a replica. A worker must not discover
	// a replica while the replica stops (see Host.awaitWorkers).
	moving sync.RWMutex

	mu sync.Mutex
	// until maps each such group to the tick at which it returns to its regular worker.
	until map[uint64]uint64
}

func newLargeWriters(h *Host) *largeWriters {
	return &largeWriters{h: h, wake: make(chan struct{}, 1), until: map[uint64]uint64{}}
}

// note records the update if it is a tenant's large write.
func (w *largeWriters) note(u *raftpb.Update) {
	if clusterOf(u.ShardID) == 0 {
		return
	}
	size := 0
	for i := range u.EntriesToSave {
		size += len(u.EntriesToSave[i].Cmd)
	}
	if size >= largeWriteBytes {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.until[u.ShardID] = w.h.clock.ticks.Load() + largeWriterTicks
		notify.Wake(w.wake)
	}
}

// current returns the groups that belong on spare workers.
func (w *largeWriters) current() []uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := w.h.clock.ticks.Load()
	maps.DeleteFunc(w.until, func(_, until uint64) bool { return until <= now })
	return slices.Collect(maps.Keys(w.until))
}

// run moves groups between the regular and the spare workers until the host closes.
func (w *largeWriters) run() {
	ctx := w.h.ctx
	for {
		select {
		case <-w.wake:
		case <-ctx.Done():
			return
		}
		shards := w.current()
		if len(shards) > 0 {
			notify.Wake(w.wake) // check again, until they have all moved back
		}
		w.move(shards)
		timeutil.Sleep(ctx, moveInterval)
	}
}

// move puts exactly the given groups on spare workers.
func (w *largeWriters) move(shards []uint64) {
	w.moving.Lock()
	defer w.moving.Unlock()
	w.h.engine.UseSpareWorkers(w.h.ctx, shards)
}
