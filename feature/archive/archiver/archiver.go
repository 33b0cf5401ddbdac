package archiver

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/lease"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// retryFirst and retryMax are the shortest and the longest pause between attempts to reach the
	// backup storage.
	retryFirst = time.Second
	retryMax   = 30 * time.Second
	// closeTimeout is how long a stopping member waits for backup storage that does not respond.
	closeTimeout = 5 * time.Second
	// flushTimeout is the longest time that Flush waits for pending changes to be stored.
	flushTimeout = 3 * time.Second
	// requestedFlushTimeout bounds a flush that an operator's command waits for.
	requestedFlushTimeout = 12 * time.Second
)

// intervals holds how often an archiver's loops run. Tests that cover weeks of virtual time
// use longer intervals.
type intervals struct {
	// These fields are the intervals between:
	//   - look: checks for pending work
	//   - leases: listings of all leases
	//   - heartbeat: empty log files, which record that an idle cluster has not changed
	//   - survey: listings of the backup storage
	//   - copies: an idle writer's checks for copies of the cluster
	look, leases, heartbeat, survey, copies time.Duration
}

// ErrCompacted means that the history that a watch needs is gone.
var ErrCompacted = errors.New("the history was compacted")

// Config configures an Archiver. AwaitBase, HostIncarnation and Included are set only in a tenant.
type Config struct {
	Member uint64
	View   func() *clusterstate.View
	// Changed returns a channel that is closed when View next changes.
	Changed func() <-chan struct{}
	// Sequencer returns the ID of the member that runs the sequencer, or 0 if it is unknown.
	Sequencer func() uint64
	// Alive reports whether a member is connected to this member. Conn returns a connection to it.
	Alive func(member uint64) bool
	Conn  func(member uint64) (grpc.ClientConnInterface, error)
	// Current returns the cluster's revision. Oldest returns the first revision whose changes the
	// replicas still have.
	Current func(ctx context.Context) (int64, error)
	Oldest  func() int64
	// Barrier brings View up to date.
	Barrier func(context.Context) error
	// Record records the backup's progress in the cluster state, and returns all that is recorded.
	// A field that is 0 leaves its recorded value unchanged.
	Record func(context.Context, *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error)
	// HostIncarnation returns the incarnation ID of a tenant's host cluster.
	HostIncarnation func() uint64
	// Watch watches all keys, starting at revision from. It calls fn with the events of whole
	// revisions, in order, and with the revision up to which all events have been delivered. Watch
	// returns when ctx ends or fn fails, and returns ErrCompacted if the history is gone.
	Watch func(ctx context.Context, from int64, fn func(events []*mvccpb.Event, upto int64) error) error
	// Save takes a snapshot. Hash returns the hash of the state at a revision.
	Save func(ctx context.Context) (*Snapshot, error)
	Hash func(ctx context.Context, revision int64) (uint32, error)
	// AwaitBase blocks until a base snapshot (a full copy of the store) may be taken. The archiver
	// calls done once the snapshot is stored.
	AwaitBase func(ctx context.Context) (done func(), err error)
	// PointsInTime returns the timestamps that the cluster has recorded for a range of revisions.
	// Newest returns the most recent timestamp.
	PointsInTime func(first, last int64) []archive.PointInTime
	Newest       func() archive.PointInTime
	// Leases lists all leases.
	Leases func(ctx context.Context) ([]lease.Info, error)
	// Configuration returns the cluster's settings, rate limits and tenants. It returns the same
	// pointer until they change.
	Configuration func() *kvdpb.ArchiveConfig
	// Included is set only if the cluster is a tenant. It configures the tenant's part of the host
	// cluster's backup.
	Included *Included
	// Open opens the storage.
	Open   func(ctx context.Context, t backuptarget.Target) (store.Store, error)
	Logger *zap.Logger

	// Scan takes a view of the store for a compressed base snapshot.
	Scan func(context.Context) (*backup.Scan, error)
}

// Included configures the backup of a tenant that is written as part of the host cluster's backup.
// That backup is independent of any backup that the tenant has configured for itself.
type Included struct {
	// Settings returns the backup target, the encryption keys and the retention period. The target
	// is empty while the host cluster's backup does not include the tenant.
	Settings func() *kvdpb.ClusterSettings
	// Record takes the place of Config.Record, which serves the tenant's own backup.
	Record func(context.Context, *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error)
	// HostID returns the host cluster's backup ID, which also names the tenant's directories.
	HostID func(context.Context) (uint64, error)
	// Share is [archive.HeartbeatSharer.Share] of the member. HostTimelines, which Share needs,
	// returns the number of timelines that the host cluster has recorded.
	Share         func(hostTarget, name string, content []byte, stored func()) bool
	HostTimelines func() uint32
}

// Snapshot is a file of the whole store, in etcd's format without the checksum at its end.
type Snapshot struct {
	Revision, Size int64
	// Alone is set if the snapshot was taken from this member's local data, without quorum.
	Alone   bool
	WriteTo func(ctx context.Context, w io.Writer) error
	Close   func() error

	// scan replaces Size and WriteTo if the snapshot is to be stored in the compressed format.
	scan *backup.Scan
}

// Archiver writes the continuous backup. It runs on every member, but writes only while its member
// is the chosen writer.
type Archiver struct {
	cfg       Config
	log       *zap.Logger
	intervals intervals
	turn      turn
	auth      authJournal
	configs   configJournal
	// migrations is incremented when the cluster becomes the standby (the destination) of a
	// migration. Each migration must end the backup's current timeline, and timelineEnded is set
	// once that is done. Only the watchState goroutine uses timelineEnded.
	migrations    atomic.Int64
	timelineEnded bool
	// settings returns the settings of the backup that this archiver writes.
	settings func() *kvdpb.ClusterSettings
	// included writes a tenant's part of its host cluster's backup; nil in other clusters.
	included *Archiver
	// host is Config.Included in the included archiver, and nil in the others.
	host *Included
	// leaseNews is signaled by LeasesChanged when a lease was granted or has ended on this member.
	leaseNews chan struct{}

	mu struct {
		sync.Mutex
		progress
	}
}

// New returns an archiver that does nothing until Run is called.
func New(cfg Config) *Archiver {
	a := &Archiver{cfg: cfg, log: cfg.Logger}
	a.intervals = intervals{look: time.Second, leases: fileAfter, heartbeat: time.Minute, survey: time.Minute, copies: fileAfter}
	a.turn.cfg, a.auth.observing, a.leaseNews = &a.cfg, make(ctxMutex, 1), make(chan struct{}, 1)
	a.settings = func() *kvdpb.ClusterSettings { return a.cfg.View().Settings }
	if in := cfg.Included; in != nil {
		cfg.Included, cfg.Record, cfg.Logger = nil, in.Record, cfg.Logger.Named("included")
		a.included = New(cfg)
		a.included.host, a.included.settings, a.included.turn.included = in, in.Settings, true
	}
	return a
}

// each calls fn concurrently for this archiver and, in a tenant, for the second archiver that
// writes the tenant's part of the host cluster's backup.
func (a *Archiver) each(fn func(*Archiver)) {
	var others sync.WaitGroup
	defer others.Wait()
	if a.included != nil {
		others.Go(func() { fn(a.included) })
	}
	fn(a)
}

// Run writes the backup whenever this member is the chosen writer, until ctx is canceled.
func (a *Archiver) Run(ctx context.Context) { a.each(func(a *Archiver) { a.run(ctx) }) }

func (a *Archiver) run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { a.watchState(ctx) })
	watching.Go(func() { a.announceLeases(ctx) })
	tick := time.NewTicker(a.intervals.look)
	defer tick.Stop()
	var job *job
	defer func() {
		if job == nil {
			return
		}
		job.cancel()
		select {
		case <-job.done:
		case <-time.After(closeTimeout):
			a.log.Warn("the storage of the continuous backup does not respond; not waiting for it")
		}
	}()
	for {
		where := a.destination()
		a.look()
		// The watchState loop normally records the cluster's configuration, but it wakes up only
		// when the cluster state changes. Enabling the host cluster's backup does not change a
		// tenant's cluster state, so record the configuration here too.
		a.observeConfig()
		mine := where.target != "" && a.turn.mine(ctx)
		if job != nil && (!mine || job.where != where) {
			if job.where.target != where.target && job.where.keys == where.keys && a.cfg.View().OwnsHistory() {
				a.flush(ctx, flushTimeout) // flush to the old target, but only if the encryption keys are unchanged
			}
			a.end(ctx, job) // the next job starts only after this one has ended
		}
		if job != nil && job.ended() {
			job = nil
			a.update(func(p *progress) { *p = progress{} })
		}
		if job == nil && mine && ctx.Err() == nil {
			job = a.begin(ctx, where)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// destination is the backup's target and encryption keys, from the settings.
type destination struct {
	target, keys string
	// undecided is set if the operator has neither set encryption keys nor explicitly chosen an
	// unencrypted backup.
	undecided bool
	// migrations is a copy of the counter Archiver.migrations, which rises when the cluster becomes
	// the standby of a migration. A migration therefore looks like a change of destination, which
	// ends the current backup job.
	migrations int64
	// source is the ID of the cluster that a standby follows, or 0.
	source uint64
}

// destination returns the configured destination. Its target is empty if backup is disabled, on the
// standby of a migration, and during the first copy of any other standby.
func (a *Archiver) destination() destination {
	v := a.cfg.View()
	if !v.Initialized() || !v.OwnsHistory() {
		return destination{}
	}
	s := a.settings()
	return destination{clusterstate.BackupTarget(s), clusterstate.BackupKeys(s), s.BackupEncryptTo == nil, a.migrations.Load(), v.Standby().GetSource()}
}

// job is the background task that writes the backup to one destination.
type job struct {
	where  destination
	cancel context.CancelFunc
	done   chan struct{}
	// flushes carries the requests from storeLog to the goroutine that writes the log files.
	flushes chan flushRequest
	// baseNews is signaled when an operator requests a new base snapshot.
	baseNews chan struct{}
	// attemptedBytes is the least size of a base snapshot that could not be stored, or 0.
	attemptedBytes atomic.Int64
	leases         leaseJournal
	inventory
}

// flushRequest asks for the backup log to be stored at least up to revision. done is closed once
// that log file is stored.
type flushRequest struct {
	revision int64
	// config requests that the log file include the cluster's configuration, even if it has not
	// changed.
	config bool
	done   chan struct{}
}

// Flush writes all pending changes to the backup storage, if this member writes the backup and the
// storage is working. It gives up after a few seconds.
func (a *Archiver) Flush(ctx context.Context) {
	a.each(func(a *Archiver) { a.flush(ctx, flushTimeout) })
}

func (a *Archiver) flush(ctx context.Context, timeout time.Duration) (stored bool) {
	a.mu.Lock()
	j, failing := a.mu.job, a.mu.err != nil
	a.mu.Unlock()
	if j == nil || failing {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	j.leases.observe(ctx, a)
	current, err := a.cfg.Current(ctx)
	if err != nil {
		return false
	}
	if stored = j.storeLog(ctx, flushRequest{revision: current}); !stored && !j.ended() {
		a.log.Warn("could not store the last changes in the continuous backup in time", zap.Int64("revision", current))
	}
	return stored
}

// storeLog sends a flush request to the job and waits until the log file is stored. It returns
// false if ctx or the job ends first.
func (j *job) storeLog(ctx context.Context, request flushRequest) bool {
	request.done = make(chan struct{})
	for send := j.flushes; ; send = nil {
		select {
		case send <- request:
		case <-request.done:
			return true
		case <-j.done:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// end cancels a job and waits briefly for it to finish.
func (a *Archiver) end(ctx context.Context, j *job) {
	j.cancel()
	select {
	case <-j.done:
	case <-ctx.Done():
	case <-time.After(a.intervals.look):
	}
}

func (j *job) ended() bool {
	select {
	case <-j.done:
		return true
	default:
		return false
	}
}

func (a *Archiver) begin(ctx context.Context, where destination) *job {
	ctx, cancel := context.WithCancel(ctx)
	j := &job{where: where, cancel: cancel, done: make(chan struct{}), flushes: make(chan flushRequest), baseNews: make(chan struct{}, 1)}
	j.leases.observing, j.leases.news = make(ctxMutex, 1), make(chan struct{}, 1)
	backlog := a.cfg.Newest().Revision
	a.update(func(p *progress) { *p = progress{job: j, waiting: time.Now(), backlog: backlog} })
	go func() {
		defer close(j.done)
		defer cancel()
		var listing sync.WaitGroup
		defer listing.Wait()
		listing.Go(func() { j.leases.run(ctx, a) })
		a.write(ctx, j)
	}()
	return j
}

// write writes the backup until ctx ends. After each failure, it backs off and calls session again,
// which reopens the storage.
func (a *Archiver) write(ctx context.Context, j *job) {
	for delay := timeutil.NewBackoff(retryFirst, retryMax); ; {
		began := time.Now()
		err := a.session(ctx, j)
		if ctx.Err() != nil {
			return
		}
		a.failed(err)
		a.log.Warn("the continuous backup is stalled; will retry", zap.String("target", j.where.target), zap.Error(err))
		if time.Since(began) > retryMax {
			delay.Reset()
		}
		if !delay.Wait(ctx) {
			return
		}
	}
}

// session opens the storage, finds the revision to resume from, and writes the log from there.
func (a *Archiver) session(ctx context.Context, j *job) error {
	t, err := backuptarget.Parse(j.where.target)
	if err != nil {
		return err
	}
	to, err := backuptarget.ParseRecipients(j.where.keys)
	if err != nil {
		return err
	}
	s, err := a.cfg.Open(ctx, t)
	if err != nil {
		return err
	}
	w, err := a.resume(ctx, j, s)
	if err != nil {
		return err
	}
	w.to = to
	w.beginSharing(t)
	return w.run(ctx)
}
