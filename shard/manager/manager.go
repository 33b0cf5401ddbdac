package manager

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/base/notify"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/shard"
)

// Manager starts, stops and changes this member's replicas. Its methods are safe for concurrent
// use.
type Manager struct {
	cfg     Config
	log     *zap.Logger
	disk    *disk
	workers *shard.Workers
	// heads is the key metadata cache that all replicas share. It is nil if each replica has its
	// own cache.
	heads *shard.Heads

	// replicas is copied on write, so that requests find a replica without a lock.
	replicas atomic.Pointer[map[uint64]*local]

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	wake   chan struct{}
	// starting and seeding are semaphores. starting limits how many replicas are opened and started
	// concurrently. seeding limits how many initial stores for the children of splits are created
	// concurrently.
	starting, seeding chan struct{}
	// damaged maps the replicaID of each corrupt store to its *damage. anyDamage is set once the
	// map has had an entry. Both may be written with any lock held.
	damaged   sync.Map
	anyDamage atomic.Bool

	mu struct {
		sync.Mutex
		closed bool
		// records holds the in-memory state of each shard.
		records map[uint64]*record
		// splits holds this process's splits that can still be canceled.
		splits map[*split]bool
		// found holds the replicas that were on disk at startup.
		found map[replicaID]bool
		// changed is closed and replaced by Wake.
		changed chan struct{}
		// again is a timer that calls Wake, or nil if none is needed.
		again *time.Timer
	}
}

// local is a running replica.
type local struct {
	*shard.Replica
	replica uint64
}

// proposal identifies a split that this process has begun, by the child's shard ID and the parent's
// ownership epoch.
type proposal struct{ child, epoch uint64 }

const (
	// retryAfter is the delay before a failed step is retried.
	retryAfter = 500 * time.Millisecond
	// handOverAfter is the delay before a shard's ownership moves to the sequencer's member, so
	// that a flapping sequencer does not move shards.
	handOverAfter = 2 * time.Second
	// pollInterval is how often the manager checks for conditions that do not wake it: a timeout, a
	// member that comes back, or an ownership change on another member.
	pollInterval = 500 * time.Millisecond
	// stepTimeout bounds one step of one shard.
	stepTimeout = 30 * time.Second
	// The key metadata cache may use 1/headsShare of the block cache's size.
	headsShare = 16
)

// New returns a manager that does nothing until Start.
func New(cfg Config) (*Manager, error) {
	cfg.fill()
	d, err := openDisk(cfg.Dir)
	if err != nil {
		return nil, err
	}
	m := &Manager{
		cfg: cfg, log: cfg.Logger, disk: d,
		workers:  shard.NewWorkers(16 * runtime.GOMAXPROCS(0)),
		wake:     make(chan struct{}, 1),
		starting: make(chan struct{}, maxConcurrentStarts),
		seeding:  make(chan struct{}, cfg.Seeds),
	}
	if m.heads = cfg.Heads; m.heads == nil && cfg.Limits.Heads == 0 {
		m.heads = HeadsFor(cfg.Engine)
	}
	m.replicas.Store(&map[uint64]*local{})
	if m.mu.found, err = d.stores(); err != nil {
		return nil, err
	}
	m.mu.splits = map[*split]bool{}
	m.mu.changed = make(chan struct{})
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m, nil
}

// HeadsFor returns a key metadata cache for all owners that use an engine.
func HeadsFor(e *mvcc.Engine) *shard.Heads { return shard.NewHeads(e.CacheBytes() / headsShare) }

// Start begins the manager's work.
func (m *Manager) Start() {
	m.wg.Add(1)
	go m.run()
	m.Wake()
}

// Wake makes the manager reconcile again. Call it when the placement state changes.
func (m *Manager) Wake() {
	m.mu.Lock()
	close(m.mu.changed)
	m.mu.changed = make(chan struct{})
	m.mu.Unlock()
	notify.Wake(m.wake)
}

// next returns a channel that is closed at the next call of Wake, and at the latest after
// pollInterval. Call it before reading the state that you wait for.
func (m *Manager) next() <-chan struct{} {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lookAgainLocked()
	return m.mu.changed
}

// schedulePoll ensures a wakeup within pollInterval.
func (m *Manager) schedulePoll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lookAgainLocked()
}

func (m *Manager) lookAgainLocked() {
	if m.mu.again != nil {
		return
	}
	m.mu.again = time.AfterFunc(pollInterval, func() {
		m.mu.Lock()
		m.mu.again = nil
		m.mu.Unlock()
		m.Wake()
	})
}

// Replica returns the running replica of a shard.
func (m *Manager) Replica(id uint64) (*shard.Replica, bool) {
	l, ok := (*m.replicas.Load())[id]
	if !ok {
		return nil, false
	}
	return l.Replica, true
}

// Each calls fn with every running replica, in no particular order, until fn returns false.
func (m *Manager) Each(fn func(*shard.Replica) bool) {
	for _, l := range *m.replicas.Load() {
		if !fn(l.Replica) {
			return
		}
	}
}

// OnLeader receives the leader events of local replicas (see multiraft.Config).
func (m *Manager) OnLeader(e multiraft.LeaderEvent) {
	m.mu.Lock()
	l := (*m.replicas.Load())[e.Shard]
	if l == nil {
		// The replica is still starting. Save the event, which publish delivers once the replica
		// has started.
		m.recordLocked(e.Shard).event = &e
	}
	m.mu.Unlock()
	if l != nil && l.replica == e.Replica {
		l.LeaderChanged(e)
		if l.Broken() != nil {
			m.Wake()
		}
	}
}

// Store returns the store of a local replica, or nil. It also finds a replica that is still
// starting, so the store is available from the replica's first call to the event sink.
func (m *Manager) Store(id uint64) *mvcc.Store {
	if r, ok := m.Replica(id); ok {
		return r.Store()
	}
	r := m.remembered(id).opening
	if r == nil {
		// The replica may have finished starting since the first lookup.
		r, _ = m.Replica(id)
	}
	if r == nil {
		return nil
	}
	return r.Store()
}

// Close stops all replicas. Call Drain first, to transfer the shards that this member owns to other
// members.
func (m *Manager) Close(ctx context.Context) error {
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	m.cancel()
	m.wg.Wait()
	// Stop the replicas concurrently, because each stop may wait until raft notices that the leader
	// is gone.
	var stops errgroup.Group
	stops.SetLimit(maxConcurrentStops)
	for id, l := range *m.replicas.Load() {
		stops.Go(func() error {
			if err := m.cfg.Raft.StopReplica(ctx, id, l.replica); err != nil {
				return fmt.Errorf("stop replica of shard %d: %w", id, err)
			}
			return nil
		})
	}
	return stops.Wait()
}

// maxConcurrentStops bounds the replicas that are being stopped.
const maxConcurrentStops = 128
