package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Phase is a phase of the replication.
type Phase string

// These are the phases of the replication, in order.
const (
	// Saving downloads the source's snapshot. Done and Total are bytes.
	Saving Phase = "saving"
	// Copying writes the snapshot to the standby. Done and Total are revisions.
	Copying Phase = "copying"
	// Following replicates each new revision. Done is the standby's revision, and Total is the
	// source's.
	Following Phase = "following"
	// Lagging is reported to the standby instead of Following once the standby is at least
	// laggingAfter behind the source.
	Lagging Phase = "lagging"
)

// Progress is the progress of a Replicator.
type Progress struct {
	Phase Phase
	Done  int64
	Total int64
	// Elapsed is the time since the phase began.
	Elapsed time.Duration
}

// Left estimates the remaining time of the phase, or returns 0 if it is unknown.
func (p Progress) Left() time.Duration {
	if p.Phase == Following || p.Done <= 0 || p.Total <= p.Done {
		return 0
	}
	return time.Duration(float64(p.Elapsed) * float64(p.Total-p.Done) / float64(p.Done))
}

// Config configures a Replicator.
type Config struct {
	// Source reads the source cluster. It must cover all keys.
	Source *source.Source
	// Name is the source's display name, which the standby shows to clients.
	Name string
	// Standby is a client of the destination cluster. If the source has authentication enabled, the
	// client's user needs the root role there too, because the source's users are copied.
	Standby *clientv3.Client
	// Member replaces Standby if the replicator runs on a member of the standby.
	Member *Member
	// Dir holds temporary snapshots. The default is the system's temporary directory.
	Dir string
	// Place describes where the replicator runs, for the standby's status.
	Place string
	// OnProgress, if set, receives the progress. Calls are serialized.
	OnProgress func(Progress)
	// OnTrouble, if set, is called for each failure that is retried. Calls may be concurrent.
	OnTrouble func(error)
}

// Member configures a replicator that runs unattended on a member of the standby. Such a replicator
// sends no progress reports, polls the source less often, and never continues after a check of the
// source's history that was inconclusive.
type Member struct {
	Conn grpc.ClientConnInterface
	// Feeder is the ID under which the member has started the current session.
	Feeder uint64
	// CheckSource runs whenever the source may have been replaced. CheckUsers runs before the
	// source's users are applied. An error of either one ends Run.
	CheckSource func(context.Context) error
	CheckUsers  func(enabled bool) error
	// IsEtcd reports whether the source is an etcd, and not a kvd.
	IsEtcd func(context.Context) (bool, error)
}

// Replicator replicates the source to one standby.
type Replicator struct {
	cfg Config
	// conn is the connection to the standby.
	conn grpc.ClientConnInterface
	// standby reads keys and leases from the standby cluster, to compare them with the source's.
	standby *source.Source
	// number is a random ID by which the standby distinguishes this replicator from others.
	number uint64
	source uint64
	// owner identifies the fence of a cutover. Each session records its claim in the standby.
	owner fence.Owner
	// reporting is a mutex that is locked while the OnProgress callback runs. It also guards the
	// two fields below: the current progress, and the start time of the current phase.
	reporting sync.Mutex
	progress  Progress
	began     time.Time
	// rereadLeases makes Run copy every lease with its TTL once when it resumes a migration, before
	// it replicates new changes.
	rereadLeases bool
	// connected is set once Run is replicating changes and has checked that the source's recent
	// history matches the standby's.
	connected atomic.Bool
	// replacingUsers keeps the standby's users from being replaced during a key comparison.
	// Replacing the users invalidates the auth token. Each of the comparison's many concurrent
	// requests would then log in again.
	replacingUsers sync.Mutex

	mu struct {
		sync.Mutex
		session uint64
		// users is the version of the users and roles that the standby has.
		users source.AuthVersion
	}
}

// Connected reports whether Run is replicating changes, and has checked the source's history.
func (c *Replicator) Connected() bool { return c.connected.Load() }

// feeding returns the ID of this replicator's current replication session with the standby, or 0 if
// it has none yet.
func (c *Replicator) feeding() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.session
}

// usersAt is the version of the users and roles that the standby has.
func (c *Replicator) usersAt() source.AuthVersion {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.users
}

func (c *Replicator) setUsersAt(version source.AuthVersion) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.users = version
}

// New returns a Replicator. It does nothing before Run.
func New(cfg Config) *Replicator {
	c := &Replicator{cfg: cfg, number: rand.Uint64()}
	if m := cfg.Member; m != nil {
		c.conn, c.number = m.Conn, m.Feeder
	} else {
		c.conn = cfg.Standby.ActiveConnection()
	}
	c.standby = source.Open(source.Config{Conn: c.conn})
	return c
}

// ErrTakenOver means that another process has taken over the replication to the standby, or has
// completed the cutover.
var ErrTakenOver = errors.New("another process has taken over replication to the standby, or the cutover is complete")

const (
	pauseFirst = 20 * time.Millisecond
	pauseMax   = time.Second
	// leasesEvery and usersEvery are how often the source's leases and users are checked for
	// changes. A member may follow many idle sources, so it uses usersEvery for both.
	leasesEvery = time.Second
	usersEvery  = 5 * time.Second
)

func (c *Replicator) admin() kvdpb.StandbyAdminClient {
	return kvdpb.NewStandbyAdminClient(c.conn)
}

func (c *Replicator) tell(phase Phase, done, total int64) {
	c.reporting.Lock()
	defer c.reporting.Unlock()
	now := time.Now()
	if c.progress.Phase != phase || done < c.progress.Done {
		c.began = now
	}
	c.progress = Progress{Phase: phase, Done: done, Total: total, Elapsed: now.Sub(c.began)}
	if c.cfg.OnProgress != nil {
		c.cfg.OnProgress(c.progress)
	}
}

// Run replicates until ctx ends or a permanent error occurs.
func (c *Replicator) Run(ctx context.Context) error {
	ctx, over := context.WithCancelCause(reqctx.AcceptStale(ctx)) // an interrupted cutover may have sealed the source
	var reports sync.WaitGroup
	defer reports.Wait()
	defer over(nil)
	state, err := c.cfg.Source.State(ctx)
	if err != nil {
		return err
	}
	c.source = state.ClusterID
	var now *kvdpb.StandbyStatus
	for delay := timeutil.NewBackoff(pauseFirst, pauseMax); now == nil; {
		now, err = c.enter(ctx, c.cfg.Member != nil)
		if err = c.judge(ctx, err, delay.Next()); err != nil {
			return err
		}
	}
	// Start with a snapshot copy if an earlier copy is incomplete or the standby is empty. A
	// cluster that was never written to is at revision 1.
	copies := now.Reached <= 1 || now.Copying || now.Reached < now.Standby.GetExact()
	enterPhase := c.startReports(ctx, &reports, over)
	if copies {
		enterPhase(Saving)
	} else {
		enterPhase(Following)
		if err := c.resume(ctx); err != nil {
			return err
		}
	}
	for delay := timeutil.NewBackoff(pauseFirst, pauseMax); ; {
		if copies {
			err = c.copy(ctx)
			if copies = err != nil; !copies {
				enterPhase(Following)
			}
		} else {
			err = c.follow(ctx)
		}
		_, compacted := errors.AsType[*source.CompactedError](err)
		switch {
		case compacted:
			copies, err = true, nil
			enterPhase(Saving)
			c.connected.Store(false)
		case Diverged(err):
			return errors.Join(err, Record(ctx, c.conn, Compared{}, err))
		case source.IsError(err, rpctypes.ErrGRPCNoSpace):
			err = c.awaitSpace(ctx)
		}
		if err == nil {
			delay.Reset()
		}
		if err = c.judge(ctx, err, delay.Next()); err != nil {
			return err
		}
	}
}

// resume prepares to continue replicating changes to a standby that already has a complete copy
// from an earlier run.
func (c *Replicator) resume(ctx context.Context) error {
	for delay := timeutil.NewBackoff(pauseFirst, pauseMax); ; {
		err := c.readUsers(ctx)
		if err == nil && c.rereadLeases {
			err = c.copyLeases(ctx)
		}
		if err == nil {
			return nil
		}
		if err = c.judge(ctx, err, delay.Next()); err != nil {
			return err
		}
	}
}

var errNoSpace = errors.New("the standby is out of space (alarm NOSPACE): " +
	"raise its quota or free disk space, then disarm the alarm")

// awaitSpace waits until the standby has no NOSPACE alarm. Each attempt to copy before then would
// download the source's snapshot in vain.
func (c *Replicator) awaitSpace(ctx context.Context) error {
	for {
		if c.cfg.OnTrouble != nil {
			c.cfg.OnTrouble(errNoSpace)
		}
		if err := source.Sleep(ctx, pauseMax); err != nil {
			return err
		}
		resp, err := etcdserverpb.NewMaintenanceClient(c.conn).
			Alarm(ctx, &etcdserverpb.AlarmRequest{Action: etcdserverpb.AlarmRequest_GET, Alarm: etcdserverpb.AlarmType_NOSPACE})
		if err != nil || len(resp.Alarms) == 0 {
			return err
		}
	}
}

// enter starts a new replication session at the standby. That ends any earlier session, including
// another replicator's. Each write stream uses its own session, so the standby rejects late
// messages from an earlier stream.
func (c *Replicator) enter(ctx context.Context, again bool) (*kvdpb.StandbyStatus, error) {
	now, err := c.admin().Follow(ctx, &kvdpb.StandbyFollow{Source: c.source, Name: c.cfg.Name, Feeder: c.number, Again: again,
		RecordsClaims: true, Claim: c.owner.Claim, KeepAuth: true})
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.session = now.GetStandby().GetSession()
	return now, nil
}

// judge returns nil if the operation that failed with err should be retried, after sleeping for the
// given delay. If the failure is permanent, it returns an error.
func (c *Replicator) judge(ctx context.Context, err error, delay time.Duration) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err == nil {
		return nil
	}
	var other interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &other) {
		return err
	}
	switch other.GRPCStatus().Code() {
	case codes.Aborted:
		return fmt.Errorf("%w: %w", ErrTakenOver, err)
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.ResourceExhausted, codes.Unauthenticated, codes.Unknown:
	default:
		return err
	}
	if c.cfg.OnTrouble != nil {
		c.cfg.OnTrouble(err)
	}
	return source.Sleep(ctx, delay)
}

// Replaced returns the source cluster that a former standby has replaced, given the standby's
// status. It returns nil unless a cutover has completed.
func Replaced(now *kvdpb.StandbyStatus) *kvdpb.StandbyOrigin {
	if now.GetStandby() != nil {
		return nil
	}
	return now.GetOrigin()
}

// SourceName returns the name under which a standby records its source.
func SourceName(from *clientv3.Client) string { return strings.Join(from.Endpoints(), ",") }

// OpenSource returns a reader for the source cluster. now is the standby's current status. If the
// standby has recorded a source cluster ID, the reader rejects responses from any other cluster.
// onTrouble, if set, receives each failure that is retried.
func OpenSource(from *clientv3.Client, now *kvdpb.StandbyStatus, onTrouble func(error)) *source.Source {
	return source.Open(source.Config{Client: from, ClusterID: now.GetStandby().GetSource(), OnTrouble: onTrouble})
}

// Attach returns a Replicator that starts or resumes the migration from the source cluster to
// cfg.Standby. now is the standby's current status. Attach fills in cfg.Source and cfg.Name. If a
// migration has already begun, only the same source cluster is accepted. If the migration is
// complete, Attach fails with a *NoStandbyError.
func Attach(from *clientv3.Client, now *kvdpb.StandbyStatus, cfg Config) (*Replicator, error) {
	if origin := Replaced(now); origin != nil {
		return nil, &NoStandbyError{Origin: origin}
	}
	cfg.Name = SourceName(from)
	cfg.Source = OpenSource(from, now, cfg.OnTrouble)
	return New(cfg), nil
}

// users sends the source's users and roles to the standby. A secured standby keeps its own instead
// if the source has authentication disabled.
func (c *Replicator) users(ctx context.Context, users *etcdfile.Auth) error {
	if m := c.cfg.Member; m != nil {
		if err := m.CheckUsers(users.Enabled); err != nil {
			return err
		}
	}
	version := source.AuthVersion{Revision: users.Revision, Enabled: users.Enabled}
	if version.Revision != 0 && version == c.usersAt() {
		return nil // replacing the users would log all clients out
	}
	state, err := backup.AuthState(users)
	if err != nil {
		return fmt.Errorf("users and roles of the source: %w", err)
	}
	c.replacingUsers.Lock()
	defer c.replacingUsers.Unlock()
	if _, err := c.admin().Users(ctx, &kvdpb.StandbyUsersRequest{Session: c.feeding(), Users: state, KeepAuth: true}); err != nil {
		return err
	}
	c.setUsersAt(version)
	return nil
}

// readUsers determines which version of the source's users and roles an earlier run has handled.
func (c *Replicator) readUsers(ctx context.Context) error {
	now, err := c.admin().Status(ctx, &kvdpb.StandbyStatusRequest{})
	if err != nil {
		return err
	}
	there, err := c.standby.AuthVersion(ctx)
	if err != nil {
		return err
	}
	current, err := c.cfg.Source.AuthVersion(ctx)
	if err != nil && !errors.Is(err, source.ErrNoAuthRevision) {
		return err
	}
	switch own := now.Standby.GetOwnUsers(); {
	case own && !current.Enabled:
		there = current
	case own || there.Revision > current.Revision:
		there = source.AuthVersion{} // the standby's auth revision is unrelated to the source's
	}
	c.setUsersAt(there)
	return nil
}
