package host

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"
	"google.golang.org/grpc/stats"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/server/descriptors"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// runsFile stores how many times each member has been started. Members compare these counters to
// detect an outdated data directory.
const runsFile = "runs.json"

// Host holds the resources that all clusters of a process share. Its exported fields do not change
// after Open.
type Host struct {
	CloseStack
	Config *config.Config
	// Identity is this process's identity in the host cluster.
	Identity    *joining.Identity
	Dir         *datadir.Dir
	Runs        *peer.Runs
	Disks       *Disks
	Roster      *Roster
	Descriptors *descriptors.Budget
	Engine      *mvcc.Engine
	Mesh        *peer.Mesh
	Raft        *multiraft.Host
	// Heads caches the newest version of keys. Responses is the memory budget for large responses.
	Heads     *shard.Heads
	Responses *memlimit.Capacity
	// Admission shares the CPUs between the tenants.
	Admission *admission.Host
	// Shares tells the balancers which cluster causes the load of this process.
	Shares pressure.Shares
	// Tracing creates the spans of gRPC calls. It is nil if tracing is off.
	Tracing stats.Handler
	// Snapshots limits how many tenants store a base snapshot for their continuous backup at the
	// same time.
	Snapshots SnapshotSlots
	// FlushBackup stores the last changes of the host cluster in its continuous backup. It is set
	// before any tenant starts.
	FlushBackup func(context.Context) error
	// ShareHeartbeat lets the idle tenants on this host store the heartbeats of their backups in
	// one file. It is set before any tenant starts.
	ShareHeartbeat func(target, name string, content []byte, stored func()) bool
	// Forced means that --force-new-cluster has taken effect at this start.
	Forced bool
	// Restored means that the data is from a volume snapshot, and must not run before a recovery.
	Restored bool

	residents residents
	// tunnels delivers the peer traffic of the tenant members on this host. Listen sets it before
	// the peer port accepts gRPC calls.
	tunnels *groups.Tunnels
	status  status
}

// status tracks the failure and the shutdown of a host.
type status struct {
	stopping atomic.Bool
	failed   chan error
	failOnce sync.Once
	failure  atomic.Pointer[error]
	// abort cancels the startup.
	abort context.CancelCauseFunc
}

// Open opens the process-wide resources: the data directory, storage engine, peer port and Raft
// log. If the host fails, it calls abort, which must cancel ctx. Until Started is called, canceling
// ctx also fails the writes that are waiting for disk space.
func Open(ctx context.Context, cfg *config.Config, abort context.CancelCauseFunc) (*Host, error) {
	h := &Host{Config: cfg, status: status{failed: make(chan error, 1), abort: abort}}
	h.Log = cmp.Or(cfg.Logger, zap.NewNop())
	// The peer port opens before the Raft log, so that a port conflict is reported early.
	for _, step := range []func(context.Context) error{
		h.openDirectory, h.openEngine, h.installRecovery, h.forceNewCluster, h.prepareRestored, h.openMesh, h.openRaft, h.openTracing,
	} {
		if err := step(ctx); err != nil {
			h.Close()
			return nil, err
		}
	}
	return h, nil
}

// Started marks the end of the startup: canceling the context that was passed to Open no longer
// affects the host. It returns false if that context has already ended.
func (h *Host) Started() bool { return h.Disks.detach() }

// Fail reports that this process cannot continue. Only the first call has an effect.
func (h *Host) Fail(err error) {
	h.status.failOnce.Do(func() {
		err = h.explain(cmp.Or(h.lostDirectory(), err))
		h.status.failure.Store(&err)
		h.status.failed <- err
		h.status.abort(err)
	})
}

// Failure returns the error that was passed to Fail, or nil.
func (h *Host) Failure() error {
	if err := h.status.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Failed returns a channel that delivers the error that was passed to Fail.
func (h *Host) Failed() <-chan error { return h.status.failed }

// BeginShutdown records that all clusters are about to stop, and Raft with them.
func (h *Host) BeginShutdown() { h.status.stopping.Store(true) }

// ShuttingDown reports whether BeginShutdown was called.
func (h *Host) ShuttingDown() bool { return h.status.stopping.Load() }

func (h *Host) openDirectory(ctx context.Context) (err error) {
	if h.Dir, err = datadir.Open(h.Config.DataDir); err != nil {
		return err
	}
	h.OnClose(func() { h.LogError("close data directory", h.Dir.Close()) })
	if err := h.openDisks(ctx); err != nil {
		return err
	}
	id, err := joining.Identify(ctx, h.Config, h.Dir)
	if err != nil {
		return err
	}
	h.Identity, h.Roster = id, newRoster(h.Config, id)
	if h.Runs, err = openRuns(h.Config); err != nil {
		return h.explain(err)
	}
	if h.Restored, err = forcenew.AwaitsRecovery(h.Config.DataDir); err != nil {
		return err
	}
	if h.Restored {
		// No replica will run, so the members may connect although their histories conflict.
		h.Roster.lineage = nil
		if err := h.Runs.Renew(); err != nil {
			return err
		}
	}
	id.Incarnation = h.Runs.Incarnation(id.Incarnation)
	dir := zap.String("data-dir", h.Config.DataDir)
	if others := h.Dir.Others(); len(others) > 0 {
		h.Log.Info("ignoring unrelated files in the new data directory", dir, zap.Strings("names", others))
	}
	h.Log.Info("opened the data directory", dir,
		zap.String("cluster-id", fmt.Sprintf("%x", id.Cluster)), zap.String("local-member-id", fmt.Sprintf("%x", id.Member)))
	return nil
}

func (h *Host) openEngine(context.Context) error {
	// The file descriptor budget and the engine depend on each other: the budget limits the
	// engine's open files, and counts the engine's open stores. Create the budget first; it reads
	// the engine through this pointer once the engine exists.
	var opened atomic.Pointer[mvcc.Engine]
	err := h.openDescriptors(func() int {
		if engine := opened.Load(); engine != nil {
			return engine.OpenStores()
		}
		return 0
	})
	if err != nil {
		return err
	}
	h.Admission = admission.NewHost(0)
	engine, err := mvcc.NewEngine(mvcc.EngineOptions{
		CacheBytes: h.Config.BlockCacheBytes, MemtableBudget: space.MemtableShare(h.Config.DataDir, h.Config.MemtableBytes),
		FS: h.Disks.storeFS(h.Descriptors), OpenTables: h.Descriptors.Tables, DiskFull: h.Disks.Waiting, OnDiscard: h.Disks.keep,
		Logger: h.Log.Named("mvcc"), OnFailure: h.Fail, OnDamage: h.residents.storeCorrupt,
	})
	if err != nil {
		return fmt.Errorf("open storage engine: %w", err)
	}
	opened.Store(engine)
	h.Engine, h.Heads, h.Responses = engine, manager.HeadsFor(engine), memlimit.New(0)
	h.OnClose(func() { h.LogError("close storage engine", engine.Close()) })
	return nil
}
