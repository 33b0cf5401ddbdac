package manager

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Manager starts, stops and changes this member's replicas. Its methods are safe for concurrent
// use.
type Manager struct {
	cfg     Config
	log     *zap.Logger
	disk    *disk
	workers *shard.Workers

	// starting is a semaphore that limits how many replicas are opened and started concurrently.
	starting chan struct{}

	replicas  replicaTable
	runner    *runner
	placement placementView
	peers     peers

	// These components use the four fields above. None of them refers back to the Manager.
	splits  splitter
	merges  merger
	repairs repairer

	mu struct {
		sync.Mutex
		// records holds the in-memory state of each shard.
		records perShard[record]
		// found holds the replicas that were on disk at startup.
		found map[replicaID]bool
		// kept holds the stores that are left out of found for now (see kept.go).
		kept map[replicaID]*kvdpb.KeptStore
		// dropped holds the local replicas that [Manager.RetireDropped] has reported.
		dropped map[replicaID]bool
	}
}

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
	d, err := openDisk(cfg.Dir)
	if err != nil {
		return nil, err
	}
	m := assemble(cfg, d)
	m.workers = shard.NewWorkers(16 * runtime.GOMAXPROCS(0))
	if m.mu.found, err = d.stores(); err != nil {
		return nil, err
	}
	if err := m.setAsideKept(); err != nil {
		return nil, err
	}
	return m, nil
}

// assemble connects the components of a manager.
func assemble(cfg Config, d *disk) *Manager {
	m := &Manager{
		cfg: cfg, log: cfg.Logger, disk: d, starting: make(chan struct{}, maxConcurrentStarts),
		runner: newRunner(), placement: placementView{cfg.Placement, cfg.Member}, peers: peers{cfg.QueryReplica, cfg.scaled(queryTimeout)},
	}
	m.mu.dropped = map[replicaID]bool{}
	m.replicas.byShard.Store(&map[uint64]*local{})
	m.splits = splitter{
		member: cfg.Member, placement: m.placement, replicas: &m.replicas, runner: m.runner, log: m.log,
		disk: d, engine: cfg.Engine, checkCapacity: cfg.CheckCapacity, bind: cfg.Bind, seeding: make(chan struct{}, cfg.Seeds),
	}
	m.merges = merger{placement: m.placement, replicas: &m.replicas, runner: m.runner, log: m.log, frozenTimeout: cfg.scaled(frozenTimeout)}
	m.repairs = repairer{
		member: cfg.Member, placement: m.placement, replicas: &m.replicas, runner: m.runner, log: m.log, events: cfg.Events,
		disk: d, peers: m.peers, alive: cfg.Alive, stopping: cfg.Leaves, fencing: cfg.QuarantineChanged, stepDownAfter: cfg.scaled(stepDownAfter),
	}
	return m
}

// HeadsFor returns a key metadata cache for all owners that use an engine.
func HeadsFor(e *mvcc.Engine) *shard.Heads { return shard.NewHeads(e.CacheBytes() / headsShare) }

// Start begins the manager's work.
func (m *Manager) Start() {
	m.runner.wg.Go(m.run)
	m.Wake()
}

// Wake makes the manager reconcile again. Call it when the placement state changes.
func (m *Manager) Wake() { m.runner.wake() }

// Replica returns the running replica of a shard.
func (m *Manager) Replica(id uint64) (*shard.Replica, bool) { return m.replicas.get(id) }

// Each calls fn with every running replica, in no particular order, until fn returns false.
func (m *Manager) Each(fn func(*shard.Replica) bool) {
	for _, l := range m.replicas.all() {
		if !fn(l.Replica) {
			return
		}
	}
}

// OnLeader receives the leader events of local replicas (see multiraft.Config).
func (m *Manager) OnLeader(e multiraft.LeaderEvent) {
	m.mu.Lock()
	l := m.replicas.all()[e.Shard]
	if l == nil {
		// The replica is still starting. Save the event, which publish delivers once the replica
		// has started.
		m.mu.records.at(e.Shard).event = &e
	}
	m.mu.Unlock()
	if l != nil && l.replica == e.Replica {
		l.LeaderChanged(e)
		if l.Failed() != nil {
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
	m.runner.stop()
	// Stop the replicas concurrently, because each stop may wait until raft notices that the leader
	// is gone.
	var stops errgroup.Group
	stops.SetLimit(maxConcurrentStops)
	for id, l := range m.replicas.all() {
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
