package multiraft

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/config"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/filter"
	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/logstore"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Host runs this member's replicas of any number of raft groups. It is safe for concurrent use.
type Host struct {
	cfg       Config
	log       *zap.Logger
	nh        *dragonboat.NodeHost
	engine    *inside.Engine
	clock     *clock
	transport *transport
	filters   *filter.Chain
	events    *dispatcher
	// logs is the raft log, once it is open; logsErr is why it could not be opened.
	logs     atomic.Pointer[logstore.Store]
	logsErr  error
	counters counters
	voters   voterCache
	copier   *copier
	// compactor limits the size of the logs.
	compactor *compactor
	failover  *failover
	neighbors *neighbors
	restarts  restartQueue
	// ctx is canceled when Close begins, which ends all blocking calls and background loops.
	ctx    context.Context
	cancel context.CancelFunc
	loops  sync.WaitGroup
	// gate is read-locked during every call into Dragonboat's node host (nh), because the node host
	// must not be called while it closes.
	gate struct {
		sync.RWMutex
		closed bool
	}
	// replicas maps a shard ID to the shard's local *replica. An entry is added before the replica
	// starts, and removed when its state machine is closed.
	replicas sync.Map
	// end exits the process because of an error. Tests replace it.
	end func(error)
	// markers is the directory that has an empty marker file for each replica that started as
	// non-voting.
	markers string
	// identity is the content of raft.json.
	identity identity
}

// NewHost opens the directory cfg.Dir and starts Dragonboat. Call it before the peer network
// (cfg.Mesh) is started.
func NewHost(cfg Config) (h *Host, err error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	if cfg.Dir, err = filepath.Abs(cfg.Dir); err != nil {
		return nil, fmt.Errorf("multiraft: %w", err)
	}
	if cfg.WALDir != "" {
		if cfg.WALDir, err = filepath.Abs(cfg.WALDir); err != nil {
			return nil, fmt.Errorf("multiraft: %w", err)
		}
	}
	h = &Host{cfg: cfg, log: cfg.Logger, markers: filepath.Join(cfg.Dir, "nonvoting")}
	h.end = func(err error) { pressure.ExitProcess(h.log, h.cfg.OnFatal, err) }
	h.counters.applies = timeutil.NewHistogram(lowestApply, applyBuckets)
	if err := h.prepareDirs(); err != nil {
		return nil, err
	}
	routeLogs(cfg.Logger.Named("raft"))
	h.transport = &transport{h: h, stop: make(chan struct{})}
	cfg.Mesh.Registrar().RegisterService(&chunkDesc, h.transport)
	h.ctx, h.cancel = context.WithCancel(context.Background())
	h.copier = newCopier(h)
	kvdpb.RegisterCopiesServer(cfg.Mesh.Registrar(), h.copier)
	h.clock = &clock{h: h, began: time.Now()}
	h.compactor = newCompactor(h)
	h.failover, h.neighbors = newFailover(h), newNeighbors(h)
	h.filters = h.newFilters()
	h.events = newDispatcher(h.noteLeader, h.cfg.OnLeader, h.cfg.OnReplica)
	files := &retryingFS{FS: cfg.files, host: h}
	if h.nh, h.engine, err = openNodeHost(h.nodeHostConfig(files)); err != nil {
		h.cancel()
		h.events.close()
		if h.logsErr != nil {
			return nil, h.logsErr
		}
		return nil, err
	}
	for _, loop := range []func(){h.clock.run, h.compactor.run, h.copier.run, h.failover.run, h.neighbors.run, h.flushPeriodically} {
		h.loops.Go(loop)
	}
	for range scheduleWorkers {
		h.loops.Go(h.compactor.runScheduled)
	}
	h.identity.Complete = true
	err = writeIdentity(cfg.Dir, h.identity)
	if err == nil {
		err = tie(&h.cfg)
	}
	if err != nil {
		h.Close()
		return nil, err
	}
	files.open.Store(true)
	return h, nil
}

func (h *Host) nodeHostConfig(files config.IFS) config.NodeHostConfig {
	// This LogDB configuration only tells Dragonboat that the Raft log is a single database. kvd's
	// log store does not use it, and has its own configuration.
	logs := config.GetTinyMemLogDBConfig()
	logs.Shards = 1
	return config.NodeHostConfig{
		DeploymentID:        h.cfg.DeploymentID,
		NodeHostDir:         filepath.Join(h.cfg.Dir, hostElement),
		RTTMillisecond:      uint64(h.cfg.tick() / time.Millisecond),
		RaftAddress:         address(h.cfg.MemberID),
		MaxSendQueueSize:    maxQueueBytes,
		MaxReceiveQueueSize: maxQueueBytes,
		RaftEventListener:   h.events,
		SystemEventListener: &systemListener{h: h},
		Expert: config.ExpertConfig{
			FS:               files,
			TransportFactory: h.transport,
			LogDBFactory:     &logFactory{h},
			LogDB:            logs,
			Engine: config.EngineConfig{
				ExecShards: h.identity.StepWorkers, CommitShards: 1, ApplyShards: applyWorkersFor(runtime.GOMAXPROCS(0)),
				SnapshotShards: snapshotWorkers, CloseShards: closeWorkers,
			},
		},
	}
}

// openNodeHost opens Dragonboat's node host. It converts the panics that a bad directory causes
// into errors.
func openNodeHost(cfg config.NodeHostConfig) (nh *dragonboat.NodeHost, engine *inside.Engine, err error) {
	defer func() {
		if r := recover(); r != nil {
			nh, err = nil, fmt.Errorf("multiraft: opening the raft log: %v", r)
		}
	}()
	nh, engine, err = inside.Open(cfg)
	if err != nil {
		return nil, nil, fmt.Errorf("multiraft: opening the raft log: %w", err)
	}
	if nh == nil {
		// Dragonboat returns neither a node host nor an error if it has recovered from a panic
		// whose value was not an error. It has already logged that panic.
		return nil, nil, errors.New("multiraft: opening the raft log failed")
	}
	return nh, engine, nil
}

// Close stops all replicas and waits until their state machines are closed. The outcome of
// proposals in flight is unknown.
func (h *Host) Close() {
	h.cancel()
	h.gate.Lock()
	closed := h.gate.closed
	h.gate.closed = true
	h.gate.Unlock()
	if closed {
		return
	}
	h.loops.Wait()
	h.nh.Close()
	h.events.close()
}

// enter keeps the node host open until leave is called. It returns ErrStopped if the host is
// closing.
func (h *Host) enter() error {
	h.gate.RLock()
	if h.gate.closed {
		h.gate.RUnlock()
		return ErrStopped
	}
	return nil
}

func (h *Host) leave() { h.gate.RUnlock() }

// await runs a blocking call into Dragonboat's node host, and translates its error. The call's
// context always has a deadline, and is canceled when the host closes.
func (h *Host) await(ctx context.Context, call func(context.Context) error) error {
	if err := h.enter(); err != nil {
		return err
	}
	defer h.leave()
	ctx, cancel := withDeadline(ctx)
	defer cancel()
	stop := context.AfterFunc(h.ctx, cancel)
	defer stop()
	err := call(ctx)
	switch {
	case err == nil:
		return nil
	case h.ctx.Err() != nil:
		return ErrStopped
	case ctx.Err() != nil:
		return ctxError(ctx)
	}
	return translate(err)
}

// runs reports whether a replica is running here.
func (h *Host) runs(shard, replica uint64) bool {
	r := h.replica(shard)
	return r != nil && r.id == replica
}

func (h *Host) replica(shard uint64) *replica {
	v, ok := h.replicas.Load(shard)
	if !ok {
		return nil
	}
	return v.(*replica)
}

// HeardFrom returns when the last Raft message from a member arrived, or zero if none has.
func (h *Host) HeardFrom(member uint64) time.Time { return h.filters.HeardFrom(member) }

// FlushLog flushes the memtables of the Raft log store, so that the store no longer needs its
// current write-ahead log (*.log) files. See logstore.Store.Flush.
func (h *Host) FlushLog() error {
	if err := h.enter(); err != nil {
		return err
	}
	defer h.leave()
	return h.logs.Load().Flush()
}
