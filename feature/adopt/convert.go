package adopt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/feature/adopt/files"
	"github.com/kvd-io/kvd/feature/adopt/plan"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

const (
	// The interval between rounds grows from pollFirst to pollMax. It is short because it adds to
	// the time without writes.
	pollFirst, pollMax = 10 * time.Millisecond, 100 * time.Millisecond
	// fetchRetry is the wait after a failed transfer.
	fetchRetry = time.Second
	// A member repeats whom it waits for after remindEvery, and logs the progress of a long step
	// after progressEvery.
	remindEvery, progressEvery = 30 * time.Second, 5 * time.Second
	// startBytes is the disk space that a member needs to start, in addition to its stores.
	startBytes = 16 << 20
)

// Run converts the data directory if it has etcd's data and --adopt-etcd is set. It returns once a
// kvd member can start on the directory, which may take until the operator has replaced etcd on the
// other members.
func Run(ctx context.Context, cfg *config.Config, log *zap.Logger) error {
	stage, err := files.Look(cfg.DataDir)
	switch {
	case stage == files.Fenced && !cfg.AdoptEtcd:
		return fmt.Errorf("the conversion of etcd's data directory %q is not complete: "+
			"start kvd with --adopt-etcd to continue, or run kvctl adopt undo to return to etcd", cfg.DataDir)
	case stage == files.Unrelated && err == nil && cfg.AdoptEtcd:
		return awaitEmptyPeers(ctx, cfg, log)
	case !cfg.AdoptEtcd && stage != files.Converted:
		return nil // opening the directory reports what is wrong with it
	case err != nil:
		return err
	}
	dir, err := files.Open(cfg.DataDir)
	if err != nil {
		return err
	}
	defer dir.Close()
	if dir.Stage == files.Etcd || dir.Stage == files.Fenced {
		c := &conversion{cfg: cfg, log: log, dir: dir}
		if err := c.run(activity.With(ctx)); err != nil {
			return fmt.Errorf("adopt etcd's data directory %q: %w", cfg.DataDir, err)
		}
	}
	return dir.DiscardPlan()
}

// conversion is one attempt to convert a data directory.
type conversion struct {
	cfg    *config.Config
	log    *zap.Logger
	dir    *files.Dir
	walDir string
	info   *etcddir.Info
	// trial describes the file of a replay before the fence, or is nil.
	trial *etcddir.Replayed
	// intact is set if this process has computed or verified the snapshot file's checksum.
	intact bool
	// unfit says why the log cannot be replayed, or is empty.
	unfit string
	peers *peers
	// digests and spaceFor are the report's Digests and SpaceFor.
	digests  map[uint64]plan.Digest
	spaceFor int64
	// report is what other members see. It changes only after the change is durable.
	report  atomic.Pointer[plan.Report]
	waiting waitLog
}

// waitLog limits how often a member logs whom it waits for.
type waitLog struct {
	text   string
	logged time.Time
}

// due reports whether the caller should log a text now.
func (w *waitLog) due(text string) bool {
	if text == w.text && time.Since(w.logged) < remindEvery {
		return false
	}
	w.text, w.logged = text, time.Now()
	return true
}

func (c *conversion) paths() etcddir.Paths {
	return etcddir.Paths{Member: c.dir.EtcdMember(), WAL: c.walDir}
}

func (c *conversion) run(ctx context.Context) (err error) {
	if err := etcddir.CanReplay(); err != nil {
		return err
	}
	if c.walDir, err = walDir(c.cfg); err != nil {
		return err
	}
	if r := c.dir.Record; (r.Fence != 0 || r.Claim != 0) && r.WALDir != c.walDir {
		return fmt.Errorf("the conversion began with --wal-dir=%q, and the flag is now %q: use the same value", r.WALDir, c.walDir)
	}
	lock, err := etcddir.Acquire(c.paths())
	if err != nil {
		return err
	}
	defer lock.Release()
	if err := c.dir.DiscardTrial(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.dir.DiscardTrial()) }()
	stopProbes, err := serveProbes(c.cfg)
	if err != nil {
		return err
	}
	defer stopProbes()
	defer c.logProgress(ctx)()
	if err := c.inspect(ctx); err != nil {
		return err
	}
	members := c.report.Load().Members
	self := members[slices.IndexFunc(members, func(m plan.Member) bool { return m.ID == c.info.MemberID })]
	if c.peers, err = newPeers(c.cfg, c.info.ClusterID, self); err != nil {
		return err
	}
	defer c.peers.close()
	stopServing, err := servePeers(c.cfg, c.report.Load, c.dir.Snapshot(), c.peers.called)
	if err != nil {
		return err
	}
	defer stopServing()
	return c.follow(ctx)
}

// inspect reads etcd's files, and fails if they cannot be converted.
func (c *conversion) inspect(ctx context.Context) (err error) {
	activity.From(ctx).Phase("reading etcd's files")
	if c.info, err = etcddir.Inspect(ctx, c.paths()); err != nil {
		return err
	}
	if c.dir.Stage == files.Etcd {
		err = errors.Join(c.info.Err(), Check(c.cfg, c.info))
	} else if err = errors.Join(c.info.Err(), checkFlags(c.cfg, c.info)); err == nil {
		err = c.dir.Fence(c.walDir) // completes an interrupted fence
	}
	if err == nil {
		c.unfit, err = c.tryReplay(ctx)
	}
	if err != nil {
		return err
	}
	for _, warning := range c.info.Warnings {
		c.log.Warn("adopting etcd: check the cluster", zap.String("reason", warning))
	}
	c.log.Info("adopting etcd: read the data directory", zap.String("cluster-id", fmt.Sprintf("%x", c.info.ClusterID)),
		zap.String("local-member-id", fmt.Sprintf("%x", c.info.MemberID)), zap.Uint64("last-term", c.info.LastTerm),
		zap.Uint64("last-index", c.info.LastIndex), zap.Bool("fenced", c.dir.Stage == files.Fenced))
	c.publish()
	return nil
}

// tryReplay returns why the log cannot be replayed, or "". It replays the log only if it must,
// or if this member is the only possible source, because a replay that is not used takes time.
func (c *conversion) tryReplay(ctx context.Context) (unfit string, err error) {
	if c.info.Hole != "" || !c.info.MayBeStricter && len(c.info.Voters) > 1 || c.dir.Record.Plan != nil {
		return c.info.Hole, nil
	}
	err = c.dir.Try(func(file string) (err error) {
		c.trial, err = c.replayTo(ctx, file)
		return err
	})
	if errors.Is(err, etcddir.ErrStricter) {
		return err.Error(), c.dir.DiscardTrial()
	}
	return "", err
}

func (c *conversion) replayTo(ctx context.Context, file string) (*etcddir.Replayed, error) {
	return etcddir.Replay(ctx, c.paths(), file, func(p etcddir.Progress) { activity.From(ctx).Count(p.Step, p.Done, p.Total) })
}

// publish updates the report from the directory's record.
func (c *conversion) publish() {
	convert := func(members []etcddir.Member) (to []plan.Member) {
		for _, m := range members {
			to = append(to, plan.Member{ID: m.ID, Name: m.Name, PeerURLs: m.PeerURLs})
		}
		return to
	}
	c.report.Store(&plan.Report{
		Cluster: c.info.ClusterID, Member: c.info.MemberID, Term: c.info.Term, LastTerm: c.info.LastTerm, LastIndex: c.info.LastIndex,
		Members: convert(c.info.Members), Voters: convert(c.info.Voters), Unfit: c.unfit, Fence: c.dir.Record.Fence, Plan: c.dir.Record.Plan,
		Removed: c.info.Removed, Data: c.info.Fingerprint.Data, Digests: c.digests,
		Bytes: c.info.Bytes, StoreBytes: c.info.StoreBytes, SpaceFor: c.spaceFor,
	})
}

// follow carries out decisions until the store is built.
func (c *conversion) follow(ctx context.Context) error {
	ask, delay := c.report.Load().Voters, timeutil.NewBackoff(pollFirst, pollMax)
	for ctx.Err() == nil {
		activity.From(ctx).Phase("")
		round, silent := c.peers.query(ctx, c.peers.withCallers(ask, c.info.Removed))
		d := plan.Decide(c.report.Load(), round)
		ask = d.Query
		var err error
		switch d.Action {
		case plan.Wait:
			c.logWaiting(ctx, d, round, silent)
			delay.Wait(ctx)
			continue
		case plan.Compare:
			c.compare(d.Windows)
		case plan.CheckSpace:
			err = c.checkSpaceFor(d)
		case plan.Fence:
			c.logOutliers(d)
			if err = c.dir.Fence(c.walDir); err == nil {
				c.log.Info("adopting etcd: fenced the data directory")
			}
		case plan.Replay:
			err = c.replay(ctx, d.Plan)
		case plan.Fetch:
			err = c.fetch(ctx, d.Plan)
		case plan.Discard:
			c.log.Warn("adopting etcd: starting over, because another member has undone its fence")
			err = c.dir.DiscardPlan()
		case plan.Build:
			return c.build(ctx, c.dir.Record.Plan)
		case plan.Refuse:
			return fmt.Errorf("cannot replay this member's log, and no other member can supply all its entries: %s", c.unfit)
		case plan.Disagree:
			return c.disagree(ctx, d)
		case plan.Leave:
			return errors.New("another member's log shows that this member was removed from the cluster: " +
				"once the others run kvd, add this member again with an empty data directory")
		}
		if err != nil {
			return err
		}
		c.publish()
		delay.Reset()
	}
	return context.Cause(ctx)
}

func (c *conversion) replay(ctx context.Context, plan *plan.Plan) (err error) {
	c.log.Info("adopting etcd: replaying the log")
	done := c.trial
	if done != nil {
		err = c.dir.KeepTrial()
	} else {
		done, err = c.replayTo(ctx, c.dir.Snapshot())
	}
	if err != nil {
		return err
	}
	c.trial, c.intact = nil, true
	plan.SHA256, plan.Size, plan.Base = done.SHA256, done.Size, done.Base
	return c.dir.StorePlan(plan)
}

// fetch returns an error only if the local disk fails. The next round repeats a failed transfer.
func (c *conversion) fetch(ctx context.Context, plan *plan.Plan) error {
	c.log.Info("adopting etcd: fetching the data", zap.String("source", fmt.Sprintf("%x", plan.Source)), zap.Int64("bytes", plan.Size))
	c.trial = nil
	if err := c.dir.DiscardTrial(); err != nil {
		return err
	}
	err := c.peers.fetch(ctx, plan, c.dir.Snapshot())
	if errors.Is(err, errTransfer) {
		c.log.Warn("adopting etcd: failed to fetch the data; retrying", zap.Error(err))
		timeutil.Sleep(ctx, fetchRetry)
		return nil
	}
	if err != nil {
		return err
	}
	c.intact = true
	return c.dir.StorePlan(plan)
}

// build creates the store. Writing the identity file completes the conversion.
func (c *conversion) build(ctx context.Context, plan *plan.Plan) error {
	c.log.Info("adopting etcd: building the store")
	store, err := c.dir.Claim()
	if err != nil {
		return err
	}
	defer func() { _ = store.Close() }() // only releases the lock
	init := &kvdpb.PlacementInit{ClusterId: c.info.ClusterID, Level: uint32(version.Level10), Incarnation: plan.ID(), BaseTerm: plan.Term}
	for i, m := range plan.Members {
		init.Members = append(init.Members,
			&kvdpb.Member{Id: m.ID, Name: m.Name, PeerUrls: m.PeerURLs, Replica: uint64(i) + 1, Votes: i < clusterstate.MaxVoters})
	}
	from := backup.RestoreConfig{File: c.dir.Snapshot(), SkipHashCheck: c.intact, DataDir: c.cfg.DataDir, WALDir: c.walDir, Logger: c.log}
	if plan.Base != "" {
		from.Base, from.SkipHashCheck = c.paths().Database(plan.Base), true
	}
	restored, err := backup.RestoreInPlace(ctx, from, init, c.info.MemberID)
	if err != nil {
		return fmt.Errorf("build the store: %w; once the cause is resolved, start kvd again to resume the conversion", err)
	}
	err = store.WriteIdentity(datadir.Identity{
		ClusterID: datadir.ID(c.info.ClusterID), MemberID: datadir.ID(c.info.MemberID), Name: c.cfg.Name,
		Level: version.Level10, Incarnation: datadir.ID(plan.ID()),
	})
	if err == nil {
		c.log.Info("adopting etcd: converted the data directory", zap.Int64("revision", restored.Revision), zap.Int("leases", restored.Leases))
	}
	return err
}

// logWaiting logs whom the member waits for, and why. silent holds the reasons of the members that
// sent no report.
func (c *conversion) logWaiting(ctx context.Context, d plan.Decision, round plan.Round, silent map[uint64]error) {
	var list []string
	for _, m := range d.Missing {
		var reason string
		switch r := round.Reports[m.ID]; {
		case r == nil && silent[m.ID] == nil:
			return // the next round asks this member for the first time
		case r == nil:
			reason = oneLine(silent[m.ID])
		case r.Unfit != "" && r == d.Source:
			reason = "has the newest log, and cannot replay it: " + r.Unfit
		case d.Source == nil && r.Plan == nil && c.dir.Record.Plan == nil:
			reason = "has not compared its data yet, for which it must reach all voters"
		case r.Fence == 0 && d.Source != nil && r.SpaceFor < d.Source.Bytes:
			reason = "has not checked its disk space yet"
		case r.Fence == 0:
			reason = "has not fenced its directory yet"
		case c.dir.Record.Plan != nil:
			reason = "is fetching the data"
		case r.Plan != nil:
			reason = "has the data of an earlier attempt"
		default:
			reason = "has the newest log, and replays it"
		}
		list = append(list, fmt.Sprintf("%s (%s)", m.Name, reason))
	}
	if text := strings.Join(list, ", "); ctx.Err() == nil && c.waiting.due(text) {
		c.log.Info("adopting etcd: waiting for other members", zap.String("waiting-for", text))
	}
}

// logProgress periodically logs the activity of ctx until stop is called.
func (c *conversion) logProgress(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for timeutil.Sleep(ctx, progressEvery) {
			if s := activity.From(ctx).State(); s.Phase != "" {
				c.log.Info("adopting etcd: in progress", zap.String("step", strings.ToLower(s.Phase)), zap.Int64("done", s.Done), zap.Int64("total", s.Total))
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// Check returns the reasons why the flags or the disk prevent the conversion of a directory that is
// not fenced yet. It changes nothing.
func Check(cfg *config.Config, info *etcddir.Info) error {
	wal, err := walDir(cfg)
	if err != nil {
		return err
	}
	return errors.Join(checkFlags(cfg, info), checkWALDir(cfg, wal), files.Check(cfg.DataDir, wal), checkSpace(cfg, info))
}

func checkFlags(cfg *config.Config, info *etcddir.Info) error {
	if cfg.ForceNewCluster {
		return errors.New("--force-new-cluster cannot be combined with --adopt-etcd: start etcd with that flag once, and then adopt the member")
	}
	advertised := func(url string) bool { return slices.Contains(cfg.AdvertisePeerURLs.StringSlice(), url) }
	for _, m := range info.Members {
		if m.ID == info.MemberID && m.Name != cfg.Name && !slices.ContainsFunc(m.PeerURLs, advertised) {
			return fmt.Errorf("the directory belongs to member %q at %s, but the flags describe %q at %s: start kvd with etcd's flags",
				m.Name, strings.Join(m.PeerURLs, ","), cfg.Name, cfg.AdvertisePeerURLs)
		}
	}
	return nil
}

// walDir returns the absolute path of --wal-dir, or "" if that flag is not set.
func walDir(cfg *config.Config) (string, error) {
	if cfg.WALDir == "" {
		return "", nil
	}
	return filepath.Abs(cfg.WALDir)
}

func checkWALDir(cfg *config.Config, wal string) error {
	data, err := filepath.Abs(cfg.DataDir)
	if err != nil {
		return err
	}
	resolve := func(path string) string {
		resolved, _ := filepath.EvalSymlinks(path) // reading etcd's files reports a missing directory
		return cmp.Or(resolved, path)
	}
	member := filepath.Join(data, "member")
	if strings.HasPrefix(wal+"/", member+"/") || strings.HasPrefix(resolve(wal)+"/", filepath.Join(resolve(data), "member")+"/") {
		return fmt.Errorf("--wal-dir %q is inside %q, which the conversion renames: keep the log in %q, and remove the flag",
			cfg.WALDir, member, filepath.Join(member, "wal"))
	}
	return nil
}

// checkSpace requires space for the stores and the snapshot file. The member's first compactions
// rewrite the stores in the space that the file leaves.
func checkSpace(cfg *config.Config, info *etcddir.Info) error {
	need := info.StoreBytes + max(info.Bytes, info.StoreBytes) - files.TrialBytes(cfg.DataDir)
	err := checkFree(cfg, cfg.DataDir, need, "free some space, or compact and defragment etcd")
	if err == nil && cfg.WALDir != "" {
		err = checkFree(cfg, cfg.WALDir, 0, "free some space for --wal-dir")
	}
	return err
}

// checkFree requires that a member can start once need bytes have been written to a directory.
func checkFree(cfg *config.Config, dir string, need int64, advice string) error {
	disks, err := space.Measure(dir)
	if err != nil {
		return err
	}
	need += startBytes + space.ReserveOf(disks[0], cfg.DiskReserveBytes)
	if disks[0].Free < need {
		return fmt.Errorf("the conversion needs %d MiB of free disk space in %q, and %d MiB are free: %s", need>>20+1, dir, disks[0].Free>>20, advice)
	}
	return nil
}
