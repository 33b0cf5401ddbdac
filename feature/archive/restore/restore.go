package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// Config holds the parameters of Run.
type Config struct {
	// Conn leads to the destination, with the root role.
	Conn grpc.ClientConnInterface
	// UsesPassword means that Conn logs in with a password, which it does again for every stream.
	UsesPassword bool
	// Resolve lists the backup and selects the state to restore.
	Resolve func() (archive.Wanted, error)
	// Newest means that the operator has chosen no point in time. An unfinished restore then keeps
	// its point in time, even if the backup has grown since.
	Newest bool
	// Bump, unless 0, is added to the revision, and all earlier revisions are compacted.
	Bump int64
	// DefaultBump means that the operator has chosen no Bump. An unfinished restore then keeps its
	// bump, and a new one uses backup.BumpFor.
	DefaultBump bool
	// DiscardHistory restores only the state at the restored revision, as a bump does. Otherwise
	// the history is restored if it fits.
	DiscardHistory bool
	// ShardBytes is the uncompressed size of a shard. 0 chooses one that suits the cluster.
	ShardBytes     int64
	SkipSpaceCheck bool
	TempDir        string
	// Say prints a line of progress or a warning. It must be safe for concurrent use.
	Say func(format string, args ...any)
	// Tracker, if set, receives the progress instead of Say.
	Tracker *activity.Tracker
}

// job is the state of one restore.
type job struct {
	Config
	admin   kvdpb.RestoreAdminClient
	standby kvdpb.StandbyAdminClient
	shards  kvdpb.ShardAdminClient
	dir     string
	// before is the destination's state before this attempt, and secured whether it has
	// authentication enabled.
	before  *kvdpb.StandbyStatus
	secured bool
	// options combines the flags with the options of the unfinished restore.
	options *kvdpb.RestoreOptions
	// begun is set once the destination may hold an unfinished restore of this data.
	begun    bool
	session  atomic.Uint64
	progress progress
}

// maxListings limits how often the backup is listed. A source that is still running merges its log
// files, so they can disappear during a long restore.
const maxListings = 5

// Run restores a backup, or resumes an unfinished restore, and returns the restored revision and
// the bump that was added. It returns no error only if the data is verified and the cluster is
// open.
func Run(ctx context.Context, cfg Config) (revision, bump int64, err error) {
	j := &job{
		Config: cfg, admin: kvdpb.NewRestoreAdminClient(cfg.Conn), standby: kvdpb.NewStandbyAdminClient(cfg.Conn),
		shards: kvdpb.NewShardAdminClient(cfg.Conn),
	}
	if j.dir, err = os.MkdirTemp(cfg.TempDir, "kvctl-"); err != nil {
		return 0, 0, err
	}
	defer os.RemoveAll(j.dir)
	var monitor sync.WaitGroup
	defer monitor.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	monitor.Go(func() { j.monitor(ctx) })
	if j.Tracker != nil {
		monitor.Go(func() { j.track(ctx) })
	}
	for range maxListings {
		if revision, err = j.attempt(ctx); !j.begun || !errors.Is(err, store.ErrMissing) {
			break
		}
	}
	switch {
	case err == nil, errors.Is(err, errMismatch), errors.Is(err, errUnconfirmed):
		return revision, j.options.GetBump(), err
	case ctx.Err() != nil:
		err = errors.New("interrupted")
	}
	if !j.begun {
		return 0, 0, fmt.Errorf("nothing was changed: %w", plain(err))
	}
	return 0, 0, fmt.Errorf("the restore is incomplete, and the cluster rejects clients: %w\n"+
		"To resume it, run this command again", plain(err))
}

func (j *job) attempt(ctx context.Context) (int64, error) {
	if err := j.checkDestination(ctx); err != nil {
		return 0, err
	}
	w, err := j.Resolve()
	if err != nil {
		return 0, err
	}
	j.options = j.optionsFor(&w)
	j.resume(&w)
	skipped, err := w.Replay(ctx, j.dir, func(from *archive.Replay) error { return j.restore(ctx, &w, from) })
	for _, bad := range skipped {
		j.Say("Warning: used other files instead of one that is unusable: %v", bad)
	}
	return w.Revision, err
}

// resume makes w select the data of the destination's unfinished restore, if the flags allow it.
func (j *job) resume(w *archive.Wanted) {
	r := j.before.Standby.GetRestore()
	if r.GetTimeline() != w.Catalog.Timeline.String() || !j.Newest && r.Revision != w.Revision {
		return
	}
	j.Say("Resuming the restore of revision %d.", r.Revision)
	if r.Revision < w.Revision {
		j.Say("Warning: the backup continues to revision %d, but the changes after revision %d will not be restored. "+
			"To restore the newest state, start over with empty members.", w.Revision, r.Revision)
	}
	// A newer base snapshot has less history than the shards have already received.
	w.Revision, w.Catalog = r.Revision, w.Catalog.With(nil, nil)
	w.Catalog.Bases = slices.DeleteFunc(w.Catalog.Bases, func(b archive.Base) bool { return b.Revision > r.BaseRevision })
	j.inherit(w, j.before.Standby.RestoreOptions)
}

// optionsFor returns the options that the flags select.
func (c *Config) optionsFor(w *archive.Wanted) *kvdpb.RestoreOptions {
	o := &kvdpb.RestoreOptions{Bump: c.Bump, Newest: c.Newest}
	if c.DefaultBump {
		o.Bump = backup.BumpFor(w.Revision)
	}
	if !c.Newest && !w.At.IsZero() {
		o.AtMicros = w.At.UnixMicro()
	}
	return o
}

// inherit applies the options of the interrupted run for which this run has no flags.
func (j *job) inherit(w *archive.Wanted, earlier *kvdpb.RestoreOptions) {
	if earlier == nil {
		return
	}
	switch {
	case j.DefaultBump:
		j.options.Bump = earlier.Bump
		j.Say("Keeping --bump-revision %d from the interrupted run.", earlier.Bump)
	case earlier.Bump != j.Bump:
		j.Say("Warning: --bump-revision %d replaces the interrupted run's value, %d.", j.Bump, earlier.Bump)
	}
	if j.Newest && !earlier.Newest {
		j.options.Newest, j.options.AtMicros, w.At = false, earlier.AtMicros, time.Time{}
		if earlier.AtMicros != 0 {
			w.At = time.UnixMicro(earlier.AtMicros)
		}
		j.Say("Keeping the point in time of the interrupted run, also for users, roles and leases.")
	}
}

func (j *job) restore(ctx context.Context, w *archive.Wanted, from *archive.Replay) error {
	c, err := j.choose(ctx, from)
	if err != nil {
		return err
	}
	from, s, state := c.from, c.survey, c.state
	users, err := backup.AuthState(&state.Auth)
	if err != nil {
		return fmt.Errorf("the backup's users and roles: %w", err)
	}
	for _, warning := range state.Warnings {
		j.Say("Warning: %s", warning)
	}
	id := &kvdpb.StandbyRestore{
		Timeline: w.Catalog.Timeline.String(), BaseRevision: from.BaseRevision, Compacted: from.Compacted, Revision: w.Revision, Hash: s.hash,
	}
	if j.finished(j.before, id) {
		j.Say("An earlier run has completed this restore, and no key has changed since.")
		j.options.Bump = j.before.Restored.Bump
		return nil
	}
	if err := j.checkSize(ctx, c.least(), max(s.largest, proto.Size(users))); err != nil {
		return err
	}
	err = j.retry(ctx, func() error {
		now, err := j.admin.Begin(ctx, &kvdpb.RestoreBeginRequest{
			Source: w.Catalog.Timeline.Cluster, Name: "backup " + id.Timeline, Restore: id, Options: j.options,
		})
		j.begun = j.begun || err == nil || temporary(err) || ctx.Err() != nil
		j.session.Store(now.GetStandby().GetSession())
		return err
	})
	if err != nil {
		return err
	}
	ranges, err := j.prepareShards(ctx, s)
	if err != nil {
		return err
	}
	j.progress.enter(importing, s.bytes)
	what := "keys and history"
	if id.Compacted == id.Revision {
		what = "keys"
	}
	j.Say("Importing %s of %s into %d shard(s).", size(s.bytes), what, len(ranges))
	if err := j.load(ctx, from, ranges, state.Leases); err != nil {
		return err
	}
	if err := j.verify(ctx, ranges, id, state.SourceHash); err != nil {
		return err
	}
	return j.finish(ctx, id, users)
}

// finished reports whether the cluster has completed this restore. A run with the default bump
// accepts any bump, because the default depends on the time and may have been inherited.
func (j *job) finished(now *kvdpb.StandbyStatus, id *kvdpb.StandbyRestore) bool {
	return now.GetStandby() == nil && proto.Equal(now.GetRestored().GetRestore(), id) &&
		(j.DefaultBump || now.Restored.Bump == j.options.Bump)
}

var errUnconfirmed = errors.New("the data is verified, but the cluster has not confirmed that it is open")

func (j *job) finish(ctx context.Context, id *kvdpb.StandbyRestore, users *kvdpb.AuthState) error {
	req := &kvdpb.RestoreFinishRequest{Session: j.session.Swap(0), Users: users, Bump: j.options.Bump}
	err := j.retry(ctx, func() error {
		_, err := j.admin.Finish(ctx, req)
		if err != nil { // perhaps only the response was lost
			if now, _ := j.standby.Status(ctx, &kvdpb.StandbyStatusRequest{}); j.finished(now, id) {
				return nil
			}
		}
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w\nRun this command again. If it cannot log in, use the credentials of a root user in the backup", errUnconfirmed, plain(err))
	case users.Enabled:
		j.Say("Authentication is enabled, with the users and passwords of the backup.")
	case j.secured:
		j.Say("Warning: the backup has authentication disabled, so the destination keeps its own authentication, users and roles.")
	}
	return nil
}

// outageTimeout is how long a request may keep failing before the restore gives up.
const outageTimeout = 2 * time.Minute

// retry repeats an idempotent request during an outage, and for as long as the cluster is full.
func (j *job) retry(ctx context.Context, do func() error) error {
	delay := timeutil.NewBackoff(50*time.Millisecond, 2*time.Second)
	var since time.Time
	for {
		err := do()
		if since.IsZero() || errors.Is(rpctypes.Error(err), rpctypes.ErrNoSpace) {
			since = time.Now()
		}
		if !temporary(err) || time.Since(since) > outageTimeout {
			return err
		}
		j.progress.failure.Store(new(plain(err).Error()))
		if !delay.Wait(ctx) {
			return ctx.Err()
		}
	}
}

func temporary(err error) bool {
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted:
		return true
	}
	return false
}

// plain converts a gRPC status to an error for the operator.
func plain(err error) error {
	switch s, ok := status.FromError(err); {
	case !ok:
		return err
	case s.Code() == codes.Unimplemented:
		return errors.New("the destination is not kvd, or runs an older release: upgrade it, or write a snapshot file with -o")
	default:
		return errors.New(s.Message())
	}
}

// maxInspections limits the ranges that are hashed at once.
const maxInspections = 4

var errMismatch = errors.New("the restored data failed verification, so the cluster stays closed to clients")

// verify compares the shards with the backup's history, and with the source's own hash, if any.
func (j *job) verify(ctx context.Context, ranges []*keyRange, id *kvdpb.StandbyRestore, source *kvdpb.ArchiveHash) error {
	compare := func(what string, from, to int64, want uint32) error {
		j.progress.enter(verifying, int64(len(ranges)))
		var sum atomic.Uint32
		err := j.inspect(ctx, ranges, &kvdpb.HistoryHash{From: from, To: to}, func(_ *keyRange, s *kvdpb.RestoreRangeStatus) {
			sum.Add(s.Hash)
			j.progress.done.Add(1)
		})
		if err != nil {
			return err
		}
		if cmp.Or(sum.Load(), router.EmptySum) != cmp.Or(want, router.EmptySum) {
			return fmt.Errorf("%w: %s at revision %d is %d, but the cluster has %d. Run `backup verify`, and start over with empty members",
				errMismatch, what, to, want, sum.Load())
		}
		j.Say("Verified: the cluster matches %s at revision %d.", what, to)
		return nil
	}
	if err := compare("the hash of the backup's keys and history", id.Compacted, id.Revision, id.Hash); err != nil || source == nil {
		return err
	}
	return compare("the hash that the source recorded", source.Revision, source.Revision, source.Sum)
}

// inspect queries all ranges, and calls use concurrently with the responses.
func (j *job) inspect(ctx context.Context, ranges []*keyRange, hash *kvdpb.HistoryHash, use func(*keyRange, *kvdpb.RestoreRangeStatus)) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxInspections)
	for _, r := range ranges {
		group.Go(func() error {
			return j.retry(ctx, func() error {
				resp, err := j.admin.Inspect(ctx, &kvdpb.RestoreInspectRequest{Session: j.session.Load(), Range: r.keys, Hash: hash})
				if err == nil {
					use(r, resp)
				}
				return err
			})
		})
	}
	return group.Wait()
}
