package lessor

import (
	"container/heap"
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Lessor manages the leases whose records one shard holds, for one period in which the local
// replica owns the shard (a [Tenure]).
type Lessor struct {
	env Env
	// memory tracks what the leases are charged to the tenant's memory budget. It is nil unless the
	// cluster is a tenant.
	memory *memlimit.Hold
	// begun is closed when this replica starts to serve as the shard's owner. loaded is closed when
	// the lease records have been read.
	begun, loaded chan struct{}
	// loadFailed is closed instead of loaded if reading the records fails. loadErr is the error.
	loadFailed chan struct{}
	loadErr    error
	wake       chan struct{}
	// background tracks the goroutines that wait for commands or delete keys.
	background sync.WaitGroup

	mu struct {
		sync.Mutex
		stopped bool
		leases  map[int64]*lease
		dueHeap dueHeap
		queue   []*leaseChange
		// marked holds the leases whose revocation has begun and whose records have not been
		// deleted yet, unless they were found to be stuck.
		marked map[int64]bool
		// standby is true if the cluster was a migration standby at the last check (Env.Standby). A
		// standby must not expire leases, so [Lessor.hold] periodically renews all of them. heldAt
		// is the time of the last such renewal.
		standby bool
		heldAt  time.Time
		// idle is not nil while awaitIdle waits for the queue to drain.
		idle chan struct{}
		// busy holds the IDs of the leases that have a change in a proposed but unfinished batch.
		// inFlight counts those batches.
		busy     map[int64]bool
		inFlight int
		pacing   pacing
	}
}

// lease is one lease in memory. All fields except gone are guarded by Lessor.mu.
type lease struct {
	id int64
	// record is the applied record. It is replaced, never modified.
	record *kvdpb.LeaseRecord
	end    time.Time
	// dueAt is the time of the next expiry or checkpoint.
	dueAt     time.Time
	heapIndex int
	// checkpointing means that a checkpoint is in flight. ending means that the lease has expired
	// or is being revoked, and can no longer be renewed.
	checkpointing, ending bool
	// unused means that the lease has no keys: this Lessor granted it, and has not seen a request
	// to register a key range for it since.
	unused bool
	// markLeads means that the lease's keys may already be deleted, even if l.record does not show
	// the revocation yet. It is set once the Raft command that marks the lease as being revoked is
	// proposed, if that command is guaranteed to apply before the deletion of the keys. With that
	// guarantee, the deletion does not wait for the command.
	markLeads bool
	// deleted is the revision at which the lease's keys were deleted, 0 for none.
	deleted int64
	// emptied is closed when the lease's keys are deleted and the removal of its record is queued.
	// It is created on demand.
	emptied chan struct{}
	// gone is closed when the lease's record has been deleted.
	gone chan struct{}
}

// marked reports whether the lease must be treated as being revoked.
func (l *lease) marked() bool { return l.record.Revoking || l.markLeads }

// leaseChange is a queued change of a lease record. The goroutine in [Lessor.Run] executes it.
type leaseChange struct {
	id int64
	// change computes the lease's new record from its current record. The current record is nil if
	// the lease does not exist, and must not be modified. The function returns its argument to
	// change nothing, and nil to delete the lease.
	change func(*kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error)
	// onLead is optional, and the change function may set it. Setting it requests that this
	// change's Raft command apply before any later write to the shard. onLead is called if the
	// shard guarantees that order (see Records.Start).
	onLead func()
	// applied is called with Lessor.mu held after the change was applied. The lease may be nil.
	applied func(*lease)
	// done is called with the change's result, after all other callbacks. No lock is held.
	done func(error)
}

const (
	// maxQueuedChanges limits the number of queued lease changes. MaxChanges limits the number of
	// changes in one Raft command.
	maxQueuedChanges = 16384
	MaxChanges       = 512
	// tickInterval is how often the lessor checks for due leases.
	tickInterval = 100 * time.Millisecond
	// maxExpiriesPerTick limits how many leases expire per tickInterval. The resulting rate of
	// 1,500 per second leaves capacity for other writes. It delays an expiry by less than a second
	// for every 1,000 leases that are due. maxMarked limits the number of leases that are being
	// revoked at the same time, apart from those that wait for an unavailable shard.
	maxExpiriesPerTick = 150
	maxMarked          = 1024
	// maxCheckpoints limits the checkpoints in one tick, as in etcd.
	maxCheckpoints = 1000
	// A checkpoint writes a lease's remaining time to its record. The first checkpoint after a
	// renewal is due after half of the TTL. Other checkpoints are TTL/checkpointFraction apart, but
	// at least minCheckpointInterval and at most maxCheckpointInterval.
	checkpointFraction    = 8
	minCheckpointInterval = 2 * time.Second
	maxCheckpointInterval = 5 * time.Minute
	// confirmTimeout limits how long the lessor waits for the sequencer to confirm its ownership of
	// the shard before it expires leases.
	confirmTimeout = 2 * time.Second
)

// New returns a lessor. The lessor does nothing until both Run and Begin have been called.
func New(env Env) *Lessor {
	s := &Lessor{env: env, begun: make(chan struct{}), loaded: make(chan struct{}), loadFailed: make(chan struct{}), wake: make(chan struct{}, 1)}
	if env.Memory != nil {
		s.memory = env.Memory.Sessions.Hold()
	}
	s.mu.leases, s.mu.busy, s.mu.marked = make(map[int64]*lease), make(map[int64]bool), make(map[int64]bool)
	return s
}

// Begin tells the lessor that this replica has started to serve as the shard's owner. Run then
// loads the lease records.
func (s *Lessor) Begin() { close(s.begun) }

func (s *Lessor) now() time.Time { return s.env.Now() }

func (s *Lessor) kick() { syncutil.Wake(s.wake) }

// Run is the lessor's main loop: it proposes queued changes, and expires and checkpoints leases. It
// returns when this replica stops owning the shard.
func (s *Lessor) Run() {
	defer s.background.Wait()
	defer s.abandon()
	if s.memory != nil {
		defer s.memory.Release()
	}
	select {
	case <-s.begun:
	case <-s.env.Ctx.Done():
		return
	}
	if err := s.load(); err != nil {
		if s.env.Ctx.Err() == nil {
			s.env.Log.Error("leases could not be read", zap.Error(err))
		}
		s.loadErr = err
		close(s.loadFailed)
		return
	}
	close(s.loaded)
	tick := time.NewTimer(tickInterval)
	defer tick.Stop()
	for {
		s.syncMemory()
		// Most shards never hold a lease, so the timer runs only while there is one. A batch that
		// adds a lease wakes this goroutine.
		due := tick.C
		if !s.holdsAny() {
			due = nil
		}
		select {
		case <-s.env.Ctx.Done():
			return
		case <-s.wake:
		case <-due:
			s.processDue(s.now())
			tick.Reset(tickInterval)
		}
		for s.next() {
			s.syncMemory()
			select {
			case <-s.env.Ctx.Done():
				return
			case <-tick.C:
				s.processDue(s.now())
				tick.Reset(tickInterval)
			default:
			}
		}
	}
}

// holdsAny reports whether the lessor has any leases.
func (s *Lessor) holdsAny() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.mu.leases) > 0
}

// load reads the stored records and resumes unfinished revocations.
func (s *Lessor) load() error {
	now := s.now()
	var marked []int64
	s.mu.Lock()
	err := s.env.Records.Scan(func(b []byte) error {
		record := &kvdpb.LeaseRecord{}
		if err := proto.Unmarshal(b, record); err != nil {
			return fmt.Errorf("decode lease: %w", err)
		}
		l := s.addLocked(record, now.Add(remaining(record)))
		if record.Revoking {
			l.ending = true
			s.mu.marked[l.id] = true
			marked = append(marked, record.Id)
		}
		return nil
	})
	s.mu.Unlock()
	for _, id := range marked {
		s.env.Endings.Revoke(id)
	}
	return err
}

// remaining returns the remaining time according to a record.
func remaining(l *kvdpb.LeaseRecord) time.Duration {
	if l.RemainingMs > 0 {
		return time.Duration(l.RemainingMs) * time.Millisecond
	}
	return ttlOf(l)
}

// ttlOf returns the granted TTL, capped at etcd's maximum, which just fits into a Duration.
func ttlOf(l *kvdpb.LeaseRecord) time.Duration {
	const most = 9_000_000_000
	return time.Duration(min(l.Ttl, most)) * time.Second
}

// checkpointAfter returns the interval between checkpoints for a TTL.
func checkpointAfter(ttl time.Duration) time.Duration {
	return min(max(ttl/checkpointFraction, minCheckpointInterval), maxCheckpointInterval)
}

func (s *Lessor) addLocked(record *kvdpb.LeaseRecord, end time.Time) *lease {
	l := &lease{id: record.Id, record: record, end: end, heapIndex: -1, gone: make(chan struct{})}
	s.mu.leases[l.id] = l
	s.scheduleLocked(l, checkpointAfter(ttlOf(record)))
	return l
}

// scheduleLocked schedules a lease's expiry or its next checkpoint, whichever comes first.
func (s *Lessor) scheduleLocked(l *lease, checkpoint time.Duration) {
	l.dueAt = l.end
	if at := s.now().Add(checkpoint); at.Before(l.end) {
		l.dueAt = at
	}
	if l.heapIndex < 0 {
		heap.Push(&s.mu.dueHeap, l)
	} else {
		heap.Fix(&s.mu.dueHeap, l.heapIndex)
	}
}

// extendLocked renews a lease for its full TTL, and schedules its next checkpoint after half of the
// TTL. Clients renew about three times per TTL, so that checkpoint is rarely needed.
func (s *Lessor) extendLocked(l *lease) {
	ttl := ttlOf(l.record)
	l.end = s.now().Add(ttl)
	s.scheduleLocked(l, ttl/2)
}

// processDue expires or checkpoints the leases that are due.
func (s *Lessor) processDue(now time.Time) {
	if s.hold(now) {
		return
	}
	var ended, checkpoints []*lease
	s.mu.Lock()
	if len(s.mu.marked)+maxExpiriesPerTick > maxMarked {
		maps.DeleteFunc(s.mu.marked, func(id int64, _ bool) bool { return s.env.Endings.Stuck(id) })
	}
	for len(s.mu.dueHeap) > 0 && len(ended) < maxExpiriesPerTick && len(checkpoints) < maxCheckpoints {
		l := s.mu.dueHeap[0]
		if l.dueAt.After(now) {
			break
		}
		heap.Pop(&s.mu.dueHeap)
		switch {
		case l.ending || !s.env.Served().Contains(keyspace.Lease(l.id)):
			// Skip this lease. It has already expired or is being revoked, or its record has moved
			// to another shard.
		case l.end.After(now):
			l.checkpointing = true
			checkpoints = append(checkpoints, l)
		case len(s.mu.marked)+len(ended) >= maxMarked:
			heap.Push(&s.mu.dueHeap, l)
			s.mu.Unlock()
			s.checkpoint(checkpoints)
			s.expire(ended)
			return
		default:
			l.ending = true
			ended = append(ended, l)
		}
	}
	s.mu.Unlock()
	s.checkpoint(checkpoints)
	s.expire(ended)
}

// isLiveLocked reports whether a record is not marked as revoking, and belongs to l rather than to
// a later lease with the same ID.
func (s *Lessor) isLiveLocked(l *lease, record *kvdpb.LeaseRecord) bool {
	return record != nil && !record.Revoking && s.mu.leases[l.id] == l && record.Nonce == l.record.Nonce
}

// checkpoint writes the remaining time of leases to their records.
func (s *Lessor) checkpoint(leases []*lease) {
	for _, l := range leases {
		s.submit(&leaseChange{
			id: l.id,
			change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
				s.mu.Lock()
				defer s.mu.Unlock()
				if !s.isLiveLocked(l, record) {
					return record, nil
				}
				// Set l.checkpointing again. It was set when this checkpoint was queued, but an
				// earlier checkpoint of the lease may have completed and cleared it since.
				l.checkpointing = true
				next := cloneRecord(record)
				next.RemainingMs = max((l.end.Sub(s.now()) + time.Millisecond - 1).Milliseconds(), 1) // rounded up
				return next, nil
			},
			applied: func(l *lease) {
				if l != nil {
					l.checkpointing = false
					s.scheduleLocked(l, checkpointAfter(ttlOf(l.record)))
				}
			},
			done: func(err error) {
				if err != nil {
					s.mu.Lock()
					// The checkpoint may or may not have been applied, so leave l.checkpointing
					// set, and schedule the next checkpoint.
					s.scheduleLocked(l, checkpointAfter(ttlOf(l.record)))
					s.mu.Unlock()
				}
			},
		})
	}
}

// expire marks expired leases as being revoked, after the sequencer has confirmed that this replica
// still owns the shard.
func (s *Lessor) expire(leases []*lease) {
	if len(leases) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(s.env.Ctx, confirmTimeout)
	s.env.Confirm(ctx, func(g ownership.Grant, err error) {
		cancel()
		for _, l := range leases {
			if err != nil || g.Reading.Standby() {
				s.resume(l)
				continue
			}
			s.submit(s.expiry(l))
		}
	})
}

// resume reschedules a lease that could not be marked as expired, so that its expiry is retried.
func (s *Lessor) resume(l *lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.leases[l.id] == l && !l.marked() {
		l.ending = false
		s.scheduleLocked(l, maxCheckpointInterval)
	}
}

// find returns a lease, nil if there is none.
func (s *Lessor) find(id int64) *lease {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.leases[id]
}

// installLocked updates the in-memory state from an applied record.
func (s *Lessor) installLocked(id int64, record *kvdpb.LeaseRecord) {
	l := s.mu.leases[id]
	switch {
	case record == nil && l == nil:
	case record == nil:
		delete(s.mu.marked, id)
		delete(s.mu.leases, id)
		if l.heapIndex >= 0 {
			heap.Remove(&s.mu.dueHeap, l.heapIndex)
		}
		close(l.gone)
	case l == nil:
		s.addLocked(record, s.now().Add(ttlOf(record)))
	case record.Nonce != l.record.Nonce:
		// A single batch has deleted the old lease and granted a new lease with the same ID. Apply
		// the two changes in turn.
		s.installLocked(id, nil)
		s.installLocked(id, record)
	default:
		if record.Revoking && !l.record.Revoking {
			l.ending = true
			s.mu.marked[id] = true
		}
		l.record = record
	}
}

// dueHeap orders leases by their next expiry or checkpoint.
type dueHeap []*lease

func (a dueHeap) Len() int           { return len(a) }
func (a dueHeap) Less(i, j int) bool { return a[i].dueAt.Before(a[j].dueAt) }
func (a dueHeap) Swap(i, j int) {
	a[i], a[j] = a[j], a[i]
	a[i].heapIndex, a[j].heapIndex = i, j
}

// Push implements heap.Interface.
func (a *dueHeap) Push(x any) {
	l := x.(*lease)
	l.heapIndex = len(*a)
	*a = append(*a, l)
}

// Pop implements heap.Interface.
func (a *dueHeap) Pop() any {
	old := *a
	n := len(old) - 1
	l := old[n]
	l.heapIndex = -1
	old[n] = nil
	*a = old[:n]
	return l
}

// leaseBytes is the number of bytes that one lease is charged to the tenant's memory budget, on the
// member that owns its record.
const leaseBytes = 512

// admit charges a new lease to the tenant's memory budget, and returns an error if the budget is
// exhausted. Existing leases are never dropped, even if a new owner of the shard has less memory
// for them.
func (s *Lessor) admit() error {
	if s.memory == nil {
		return nil
	}
	return s.memory.Grow(leaseBytes, memlimit.ForState)
}

// syncMemory sets the charge against the tenant's memory budget to match the current number of
// leases, including grants in flight.
func (s *Lessor) syncMemory() {
	if s.memory != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		count := len(s.mu.leases)
		for id := range s.mu.busy {
			if s.mu.leases[id] == nil {
				count++
			}
		}
		s.memory.Set(leaseBytes * int64(count))
	}
}
