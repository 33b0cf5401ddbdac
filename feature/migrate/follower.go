package migrate

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/source"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// externalTimeout is how long kvctl may hold the standby's session without a sign of life.
	externalTimeout = 30 * time.Second
	// reconnectMax is the longest pause after a failed attempt. recopyMax is the longest pause
	// between snapshots of the source that did not make the standby current.
	reconnectMax = 5 * time.Second
	recopyMax    = time.Minute
)

// FollowerConfig configures a Follower.
type FollowerConfig struct {
	// Leads reports whether this member runs the sequencer. Changed returns a channel that is
	// closed when the sequencer or the standby's session may have changed.
	Leads   func() bool
	Changed func() <-chan struct{}
	// Conn returns an in-process connection to this member, with an administrator's permissions.
	Conn    func() grpc.ClientConnInterface
	Sources *config.Standby
	Tenant  bool
	// Exposed reports whether other hosts can reach the cluster without any credentials, as long as
	// it has authentication disabled.
	Exposed func() bool
	// CheckRequest returns an error if the cluster would reject a request of the replicator.
	CheckRequest func(ctx context.Context, req any) error
	// Dir is a directory for snapshots of the source. The Follower creates and empties it.
	Dir string
	// AwaitTurn limits how many of this host's standbys read a whole source at a time.
	AwaitTurn func(context.Context) (done func(), err error)
}

// Follower runs the replicator of package client while this member is the leader of a standby that
// follows its source itself. It also serves the methods that start and stop that.
type Follower struct {
	*Standby
	own FollowerConfig

	mu struct {
		sync.Mutex
		progress client.Progress
		// began is when this member became the leader, and current is when the standby was last
		// known to be current since then, or zero.
		began, current time.Time
		// heard is when the source last responded, or the copy advanced.
		heard time.Time
		err   error
		// fenced is set while an unfinished cutover blocks the source's writes.
		fenced bool
		// snapshots counts all downloads, and futile those since the standby was current.
		snapshots int64
		futile    int
	}
}

// NewFollower returns a Follower. It does nothing before Run.
func NewFollower(s *Standby, cfg FollowerConfig) *Follower { return &Follower{Standby: s, own: cfg} }

func (f *Follower) view() *clusterstate.View { return f.cfg.Placement.View() }

// locked runs change with the lock of f.mu.
func (f *Follower) locked(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// await blocks until the cluster state satisfies a condition. It returns false if ctx ends first.
func (f *Follower) await(ctx context.Context, holds func(*clusterstate.View) bool) bool {
	for changed := f.own.Changed(); !holds(f.view()); changed = f.own.Changed() {
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}

// responsible reports whether this member should be following the source.
func (f *Follower) responsible(v *clusterstate.View) bool {
	b := v.Standby()
	return b.GetFollower() != nil && !b.Follower.Stopped && !b.Incomplete && f.own.Leads()
}

// Run follows the source whenever this member is responsible, until ctx ends.
func (f *Follower) Run(ctx context.Context) {
	ctx = reqctx.AcceptStale(ctx) // an interrupted cutover may have sealed the source
	if err := os.RemoveAll(f.own.Dir); err != nil {
		f.cfg.Logger.Warn("cannot remove an earlier snapshot of the standby's source", zap.Error(err))
	}
	for f.await(ctx, f.responsible) {
		f.locked(func() {
			f.mu.progress, f.mu.began, f.mu.current, f.mu.err, f.mu.fenced = client.Progress{}, time.Now(), time.Time{}, nil, false
		})
		b := f.view().Standby()
		if b.GetFollower() == nil || b.Follower.Stopped || b.Feeder != b.Follower.Feeder && !f.abandoned(ctx, b) {
			continue
		}
		follower := proto.CloneOf(b.Follower)
		follower.Feeder = rand.Uint64()
		if c, err := f.settings(follower.Source); err == nil {
			follower.Certified = c.Cert != ""
		}
		if _, err := f.takeOver(ctx, b, b.Source, b.Name, follower); err != nil {
			f.failed(ctx, err)
			timeutil.Sleep(ctx, time.Second)
			continue
		}
		session, cancel := context.WithCancel(ctx)
		var following sync.WaitGroup
		following.Go(func() { f.follow(session, b.Source, follower) })
		f.await(ctx, func(v *clusterstate.View) bool { return !f.responsible(v) || v.Standby().Feeder != follower.Feeder })
		cancel()
		following.Wait()
	}
}

// abandoned waits for kvctl, which has taken over the session in b. It returns false if the record
// has changed meanwhile, as it does with each of kvctl's reports.
func (f *Follower) abandoned(ctx context.Context, b *kvdpb.Standby) bool {
	wait, cancel := context.WithTimeout(ctx, externalTimeout)
	defer cancel()
	changed := func(v *clusterstate.View) bool { return !f.responsible(v) || !proto.Equal(v.Standby(), b) }
	return !f.await(wait, changed) && !changed(f.view()) && ctx.Err() == nil
}

// takeOver starts a member's session, unless another session has begun since b was read.
func (f *Follower) takeOver(ctx context.Context, b *kvdpb.Standby, cluster uint64, name string, by *kvdpb.StandbyFollower) (*kvdpb.StandbyStatus, error) {
	return f.change(ctx, &kvdpb.StandbyCommand{Step: &kvdpb.StandbyCommand_Follow{Follow: &kvdpb.StandbyFollow{
		Source: cluster, Name: name, Feeder: by.Feeder, RecordsClaims: true, KeepAuth: true, Follower: by, Replaces: b.GetSession(),
	}}})
}

// follow connects to the source again after every failure, until ctx ends. Each attempt reads the
// credentials again.
func (f *Follower) follow(ctx context.Context, cluster uint64, follower *kvdpb.StandbyFollower) {
	lag := &client.LagMeter{}
	for delay := timeutil.NewBackoff(time.Second, reconnectMax); ctx.Err() == nil; delay.Wait(ctx) {
		switch err := asDifference(f.attempt(ctx, cluster, follower, lag)); {
		case client.Diverged(err):
			f.cfg.Logger.Error("stopping the standby, because it has diverged from its source", zap.Error(err))
			f.failed(ctx, client.Record(ctx, f.own.Conn(), client.Compared{}, err))
		case ctx.Err() == nil:
			f.failed(ctx, err)
			f.failed(ctx, f.beginGap(ctx, follower, lag.Current))
			f.failed(ctx, f.lockIfProtected(ctx, follower, err))
		}
	}
}

// asDifference treats another cluster at the source's endpoints as a difference. That is what a
// restore with a new cluster token looks like.
func asDifference(err error) error {
	if other, ok := errors.AsType[*source.OtherClusterError](err); ok {
		return &client.BesideError{Text: other.Error()}
	}
	return err
}

// attempt replicates over one set of connections until something fails.
func (f *Follower) attempt(ctx context.Context, cluster uint64, follower *kvdpb.StandbyFollower, lag *client.LagMeter) error {
	if err := os.MkdirAll(f.own.Dir, 0o700); err != nil {
		return err
	}
	from, err := f.connect(ctx, follower.Source)
	if err != nil {
		return err
	}
	defer from.close()
	if v := f.view(); v.OwnsHistory() { // the member may have been restarted with other settings
		if err := f.checkAccess(from, v.Auth.Enabled()); err != nil {
			return err
		}
	}
	f.locked(func() { f.mu.heard = time.Now() })
	group, ctx := errgroup.WithContext(ctx)
	retried := func(err error) { f.failed(ctx, err) }
	reader := source.Open(source.Config{
		Client: from.client, ClusterID: cluster, OnTrouble: retried, ProgressInterval: sampleEvery, AwaitSnapshot: f.awaitSnapshot,
	})
	replicator := client.New(client.Config{
		Source: reader, Name: client.SourceName(from.client), Dir: f.own.Dir, OnTrouble: retried,
		OnProgress: func(p client.Progress) { f.locked(func() { f.mu.progress, f.mu.heard = p, time.Now() }) },
		Member: &client.Member{
			Conn: f.own.Conn(), Feeder: follower.Feeder,
			CheckSource: func(ctx context.Context) error { return from.checkIncarnation(ctx, follower) },
			CheckUsers:  func(enabled bool) error { return f.checkAccess(from, enabled) },
			IsEtcd:      from.isEtcd,
		},
	})
	// Read the fence before the standby can count as current.
	if _, err := f.readFence(ctx, from); err != nil {
		return err
	}
	group.Go(func() error { return f.awaitUnfenced(ctx, from) })
	group.Go(func() error { return replicator.Run(ctx) })
	group.Go(func() error { return f.measure(ctx, reader, replicator, follower, lag) })
	group.Go(func() error { return f.verifyRegularly(ctx, reader) })
	group.Go(func() error { return f.awaitProtection(ctx, from) })
	return group.Wait()
}

// awaitSnapshot keeps a copy that fails again and again from loading the source.
func (f *Follower) awaitSnapshot(ctx context.Context) (done func(), err error) {
	var futile int
	f.locked(func() { futile = f.mu.futile })
	if futile > 1 && !timeutil.Sleep(ctx, timeutil.BackoffDelay(time.Second, recopyMax, futile-2)) {
		return nil, context.Cause(ctx)
	}
	if done, err = f.own.AwaitTurn(ctx); err == nil {
		f.locked(func() { f.mu.snapshots, f.mu.futile = f.mu.snapshots+1, f.mu.futile+1 })
	}
	return done, err
}

// failed records an error for the status, and logs the first one since the standby was current.
func (f *Follower) failed(ctx context.Context, err error) {
	if err == nil || ctx.Err() != nil {
		return
	}
	first := false
	f.locked(func() { first, f.mu.err = f.mu.err == nil, err })
	if first {
		f.cfg.Logger.Warn("cannot follow the standby's source; will retry", zap.Error(err))
	}
}
