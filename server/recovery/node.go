package recovery

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/host"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
)

const (
	// pauseTimeout is how long a member stays paused without a call from the coordinator.
	pauseTimeout = 20 * time.Second
	// pollInterval is how often a member checks what it is waiting for.
	pollInterval = 200 * time.Millisecond
	// callTimeout limits a peer call that does no work.
	callTimeout = 2 * time.Second
)

// Restart is the failure with which a Node ends a run of the member, so that another one begins.
type Restart struct {
	// Paused means that the next run must start no replica.
	Paused bool
	// members is the member list that the run has learned from its peers, or nil. The next run must
	// not plan without those members.
	members *kvdpb.MembershipResponse
}

func (r *Restart) Error() string {
	if r.Paused {
		return "pausing for kvctl recover"
	}
	return "resuming after kvctl recover"
}

var errRestarting = status.Error(codes.Unavailable, "kvd: this member is restarting")

// Node is one run of a member's part in recoveries. It implements kvdpb.RecoveryServer.
type Node struct {
	kvdpb.UnimplementedRecoveryServer
	host    *host.Host
	disk    *forcenew.Disk
	cluster *cluster.Cluster
	tenants *tenant.Tenants
	log     *zap.Logger
	// pause identifies the pause, or is 0 if this run is not paused.
	pause uint64
	began time.Time
	ready atomic.Bool
	// ctx ends with the run. work counts the calls that use the disk.
	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup
	// advancing admits one step of a coordinator at a time.
	advancing chan struct{}

	mu struct {
		sync.Mutex
		// prepared is the order whose outcome is unknown, and committed the last committed one.
		prepared, committed *kvdpb.RecoveryOrder
		// building is set while Prepare runs.
		building bool
		// renewed is when a coordinator last called Pause, and lost is the argument of that call.
		renewed time.Time
		lost    []uint64
	}
}

// New returns the node of a run. restart is the request of the previous run, or nil.
func New(h *host.Host, restart *Restart) (n *Node, err error) {
	restart = cmp.Or(restart, &Restart{})
	h.Roster.Remember(restart.members)
	n = &Node{host: h, disk: h.Disk(), log: h.Log.Named("recovery"), began: time.Now(), advancing: make(chan struct{}, 1)}
	n.mu.renewed = n.began
	if n.mu.committed, err = forcenew.ReadOrder(n.disk.Dir, forcenew.Installed); err != nil {
		return nil, err
	}
	if h.Restored {
		n.mu.committed = nil // that recovery is older than the snapshot
	}
	if n.mu.prepared, err = forcenew.ReadOrder(n.disk.Dir, forcenew.Prepared); err != nil {
		return nil, err
	}
	switch {
	case n.mu.prepared != nil:
		n.pause = n.mu.prepared.Pauses[n.disk.Member]
		n.log.Warn("a recovery is in progress: waiting for its other members",
			zap.String("members", forcenew.Names(n.mu.prepared.Plan.Survivors, ",")))
	case restart.Paused:
		n.pause, err = datadir.NewIncarnation()
	case h.Restored:
		n.pause, err = datadir.NewIncarnation()
		n.log.Warn("the data directory has the file " + forcenew.RestoredFile + ": start all members, and run kvctl recover")
	default:
		err = n.disk.Discard() // a crash may have interrupted Prepare
	}
	if err != nil {
		return nil, err
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	return n, nil
}

// Paused reports whether this run must start no replica.
func (n *Node) Paused() bool { return n.pause != 0 }

// Attach connects the node to the host cluster, the tenants and the peer port.
func (n *Node) Attach(c *cluster.Cluster, tenants *tenant.Tenants) {
	n.cluster, n.tenants = c, tenants
	kvdpb.RegisterRecoveryAdminServer(c.Mesh.Registrar(), delegated{n: n})
	kvdpb.RegisterRecoveryServer(c.Mesh.Registrar(), n)
	if n.Paused() {
		n.work.Go(n.awaitOutcome)
	}
}

// SetReady records that the member serves clients.
func (n *Node) SetReady() { n.ready.Store(true) }

// Close ends all calls. It must be called before the host closes.
func (n *Node) Close() {
	n.mu.Lock()
	n.cancel()
	n.mu.Unlock()
	n.work.Wait()
}

// enter admits a call that uses the disk. Its context also ends with the run.
func (n *Node) enter(ctx context.Context) (_ context.Context, leave func(), _ error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.ctx.Err() != nil {
		return nil, nil, errRestarting
	}
	n.work.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(n.ctx, cancel)
	return ctx, func() {
		stop()
		cancel()
		n.work.Done()
	}, nil
}

// restartLocked ends this run, and with it the pause.
func (n *Node) restartLocked(paused bool) {
	n.cancel()
	n.host.Fail(&Restart{Paused: paused, members: n.host.Roster.Newer()})
}

func (n *Node) progressLocked() *kvdpb.RecoveryProgress {
	p := &kvdpb.RecoveryProgress{Prepared: n.mu.prepared.GetId(), Committed: n.mu.committed.GetId()}
	if n.ctx.Err() == nil {
		p.Pause, p.Ready = n.pause, n.ready.Load()
	}
	return p
}

// Progress implements kvdpb.RecoveryServer.
func (n *Node) Progress(context.Context, *kvdpb.RecoveryProgressRequest) (p *kvdpb.RecoveryProgress, err error) {
	n.mu.Lock()
	p = n.progressLocked()
	n.mu.Unlock()
	if p.Ready {
		p.Unfinished, err = n.disk.Followups()
	}
	return p, err
}

// Survey implements kvdpb.RecoveryServer.
func (n *Node) Survey(ctx context.Context, _ *kvdpb.SurveyRequest) (*kvdpb.SurveyResponse, error) {
	ctx, leave, err := n.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	resp := &kvdpb.SurveyResponse{Member: n.disk.Member}
	resp.Clusters, err = n.disk.Survey(ctx)
	if n.ctx.Err() != nil {
		return nil, errRestarting
	} else if err != nil {
		return nil, err
	}
	for _, p := range n.host.Mesh.Peers() {
		if n.host.Mesh.Alive(p.Member) {
			resp.Connected = append(resp.Connected, p.Member)
		}
	}
	resp.Progress, err = n.Progress(ctx, nil)
	return resp, err
}

// Trace implements kvdpb.RecoveryServer.
func (n *Node) Trace(ctx context.Context, req *kvdpb.TraceRequest) (*kvdpb.TraceResponse, error) {
	ctx, leave, err := n.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	return n.disk.Trace(ctx, req)
}

// Pause implements kvdpb.RecoveryServer.
func (n *Node) Pause(_ context.Context, req *kvdpb.PauseRequest) (*kvdpb.RecoveryProgress, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.renewed = time.Now()
	if !req.Renew {
		n.mu.lost = req.Lost
		if !n.Paused() {
			n.restartLocked(true)
		}
	}
	return n.progressLocked(), nil
}

// Unpause implements kvdpb.RecoveryServer.
func (n *Node) Unpause(context.Context, *kvdpb.PauseRequest) (*kvdpb.RecoveryProgress, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.Paused() && n.mu.prepared == nil {
		n.restartLocked(false)
	}
	return n.progressLocked(), nil
}

// Prepare implements kvdpb.RecoveryServer.
func (n *Node) Prepare(ctx context.Context, o *kvdpb.RecoveryOrder) (*kvdpb.RecoveryProgress, error) {
	ctx, leave, err := n.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.Paused() || o.Pauses[n.disk.Member] != n.pause || o.Id == 0 || o.Plan == nil || n.mu.prepared != nil || n.mu.building {
		return nil, status.Error(codes.Aborted, "kvd: this member is no longer in the pause for which the plan was made")
	}
	n.mu.building = true
	n.mu.Unlock()
	err = n.disk.Build(ctx, o)
	n.mu.Lock()
	n.mu.building = false
	if n.ctx.Err() != nil {
		return nil, errRestarting
	} else if err != nil {
		return nil, err
	}
	if err := n.disk.Prepare(o); err != nil {
		// The file may exist, so this member must not claim that it never will.
		if failed := n.disk.Discard(); failed != nil {
			n.mu.prepared = &kvdpb.RecoveryOrder{Id: o.Id, Pauses: o.Pauses, Plan: o.Plan}
			n.host.Fail(errors.Join(err, failed))
		}
		return nil, err
	}
	n.mu.prepared, n.mu.lost = o, nil
	return n.progressLocked(), nil
}

// awaitOutcome ends the pause: after a timeout if this member has no order, and otherwise once the
// order's outcome is known.
func (n *Node) awaitOutcome() {
	for timeutil.Sleep(n.ctx, pollInterval) {
		n.mu.Lock()
		o, lost := n.mu.prepared, n.mu.lost
		if o == nil && !n.disk.Restored && !n.mu.building && time.Since(n.mu.renewed) > n.scaled(pauseTimeout) {
			n.log.Warn("the recovery was interrupted before it changed anything")
			n.restartLocked(false)
		}
		n.mu.Unlock()
		if o != nil {
			n.conclude(o, decide(o, n.progressOf(n.ctx, slices.Collect(maps.Keys(o.Pauses))), lost))
		}
	}
}

func (n *Node) conclude(o *kvdpb.RecoveryOrder, result outcome) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if result == unknown || n.ctx.Err() != nil {
		return
	}
	record := n.disk.Discard
	if result == committed {
		record = n.disk.Commit
	}
	if err := record(); err != nil {
		n.cancel()
		n.host.Fail(err) // the next start finds the order at one stage or the other
		return
	}
	n.mu.prepared = nil
	if result == committed {
		n.mu.committed = o
	} else {
		n.log.Warn("the recovery was aborted, and has changed nothing")
	}
	n.restartLocked(false)
}

type outcome int

const (
	unknown outcome = iota
	committed
	aborted
)

// decide derives an order's outcome from the responses of its members, including this one. lost
// lists the members that a newer recovery has declared lost.
func decide(o *kvdpb.RecoveryOrder, responses map[uint64]*kvdpb.RecoveryProgress, lost []uint64) outcome {
	var waits, refused, gone bool
	for member, pause := range o.Pauses {
		switch p := responses[member]; {
		case p == nil && slices.Contains(lost, member):
			gone = true
		case p == nil:
			waits = true
		case p.Committed == o.Id:
			return committed
		case p.Prepared == o.Id:
		case p.Prepared == 0 && p.Pause == pause:
			waits = true
		default:
			refused = true
		}
	}
	switch {
	case refused, gone && !waits:
		return aborted
	case waits:
		return unknown
	}
	return committed
}

func (n *Node) scaled(timeout time.Duration) time.Duration {
	return timeutil.ScaleTimeout(timeout, n.host.Config.ElectionTimeout)
}
