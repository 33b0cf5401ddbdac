package forcenew

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"strings"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// otherWays is the advice if this member lacks data that other survivors may have.
const otherWays = "start all surviving members without --force-new-cluster and run kvctl recover, or restore a snapshot"

// Config holds the components that Run needs. Raft must not have been started on them.
type Config struct {
	Flags    *config.Config
	Identity *joining.Identity
	*Disk
	Logger *zap.Logger
}

// Run makes this member the only member of its cluster. After an error, nothing has changed.
func Run(ctx context.Context, cfg Config) error {
	hostCluster := &plan{
		cfg: &cfg, cluster: groups.HostCluster, dir: cfg.Dir, member: cfg.Identity.Member, replica: cfg.Identity.Replica,
	}
	if err := hostCluster.replayPlacement(); err != nil {
		return err
	}
	if err := hostCluster.checkPeersStopped(ctx); err != nil {
		return err
	}
	if err := hostCluster.prepare(); err != nil {
		return err
	}
	plans := append(hostCluster.tenants(), hostCluster)
	var survivors []multiraft.Survivor
	for _, p := range plans {
		survivors = append(survivors, p.survivors...)
	}
	if err := cfg.Logs.Survive(survivors); err != nil {
		return err
	}
	for _, p := range plans {
		p.reportPartialTxns()
	}
	if hostCluster.alreadyAlone() {
		cfg.Logger.Info("--force-new-cluster: this member is already the only member")
		return nil
	}
	if hostCluster.emptyShard {
		cfg.Logger.Warn("--force-new-cluster: the host cluster's own shard is lost; " +
			"continuing with an empty one to recover the tenants")
	}
	var gone []string
	for _, other := range hostCluster.state.Members {
		if other.Id != hostCluster.member {
			gone = append(gone, fmt.Sprintf("%x", other.Id))
		}
	}
	cfg.Logger.Warn("forced a new cluster of this member alone: writes that only the other members had are lost, "+
		"and those members must never be started again",
		zap.Strings("removed-members", gone), zap.Int("shards", len(hostCluster.state.Shards)),
		zap.Int64("revision", hostCluster.revision))
	return nil
}

// tenants returns a recovery plan for each tenant, which makes the tenant's member on this host its
// only member. It skips tenants that cannot be recovered.
func (f *plan) tenants() (plans []*plan) {
	for _, t := range f.state.Tenants {
		member, tenantMember := clusterstate.TenantMemberOn(t, f.member)
		one := &plan{
			cfg: f.cfg, cluster: t.Number, tenant: t.Name, member: member, replica: tenantMember.GetReplica(),
			dir: filepath.Join(f.cfg.Dir, datadir.TenantsName, tenant.DirName(t.Number, member)),
		}
		err := errors.New("it has no member on this host: restore a snapshot")
		if one.replica != 0 {
			if err = one.replayPlacement(); err == nil {
				err = one.prepare()
			}
		}
		if err != nil {
			f.cfg.Logger.Warn("--force-new-cluster: cannot recover a tenant", zap.String("tenant", t.Name), zap.Error(err))
			continue
		}
		plans = append(plans, one)
	}
	return plans
}

// plan collects the log entries that make this member the only member of one cluster.
type plan struct {
	cfg *Config
	// cluster, tenant, dir and member identify the host cluster or a tenant on this host.
	cluster uint32
	tenant  string
	dir     string
	member  uint64
	// placement is the Raft log of this member's replica of the placement group, and replica is
	// that replica's ID. If the ID is unknown (0), replayPlacement searches for it.
	placement *multiraft.Log
	replica   uint64
	replayed  *placement.Foreseen
	state     *kvdpb.PlacementState
	survivors []multiraft.Survivor
	// revision and compacted are the highest revision and the highest compaction revision found in
	// the local shards. prepare raises revision to the one at which the cluster continues.
	revision, compacted int64
	// emptyShard is set if this member has no data of the host cluster's only shard, and the
	// recovery replaces that shard with an empty one.
	emptyShard bool
	// audit finds partly committed cross-shard transactions. If auditErr is set, the audit is
	// incomplete; the recovery continues anyway.
	audit    txnAudit
	auditErr error
	// compactLater is set if the operator must compact at revision, after an undo.
	compactLater bool
}

// replayPlacement computes the placement state at the end of the log.
func (f *plan) replayPlacement() error {
	for id, last := max(f.replica, 1), cmp.Or(f.replica, groups.MaxPlacementReplica); id <= last && f.placement == nil; id++ {
		log, err := f.cfg.Logs.Log(groups.ID(f.cluster, placement.Shard), id)
		if err != nil {
			return err
		}
		if log.Last > 0 {
			f.replica, f.placement = id, log
		}
	}
	dir := filepath.Join(f.dir, joining.PlacementDir)
	there, err := joining.Exists(dir)
	if err != nil {
		return err
	}
	if f.placement == nil || !there {
		return errors.New("this member has no data of the cluster: " + otherWays)
	}
	store, err := f.cfg.Engine.Open(dir)
	if err != nil {
		return err
	}
	defer func() {
		if err := store.Close(); err != nil {
			f.cfg.Logger.Warn("could not close the store of the placement group", zap.Error(err))
		}
	}()
	f.replayed, err = placement.Foresee(placement.NewStorage(store), func(after uint64, fn func([]byte) error) error {
		return f.cfg.Logs.Commands(groups.ID(f.cluster, placement.Shard), f.replica, after, fn)
	})
	if err != nil {
		return err
	}
	f.state = f.replayed.State()
	listed := f.state.Members
	if version.Level(f.state.Level) >= version.Level7 {
		listed = slices.Concat(listed, f.state.Departing)
	}
	me := slices.ContainsFunc(listed, func(m *kvdpb.Member) bool { return m.Id == f.member && !m.Unlisted })
	switch {
	case !f.state.Initialized:
		return errors.New("this member never received the cluster's initial state: " + otherWays)
	case !me || !f.placement.Member:
		return joining.ErrRemoved
	}
	return nil
}

// alreadyAlone reports whether there is no other member. Checking the placement group is enough,
// because Run changes all groups in one write.
func (f *plan) alreadyAlone() bool {
	return len(f.state.Members) == 1 && len(f.state.Departing) == 0 && !f.placement.Others
}

// checkPeersStopped fails if another member responds, because two clusters would then continue the
// same history.
func (f *plan) checkPeersStopped(ctx context.Context) error {
	var urls []string
	for _, list := range [][]*kvdpb.Member{f.state.Members, f.state.Departing} {
		for _, other := range list {
			if other.Id != f.member {
				urls = append(urls, other.PeerUrls...)
			}
		}
	}
	if len(urls) == 0 {
		return nil
	}
	running, err := joining.IsRunning(ctx, f.cfg.Flags, f.cfg.Identity.Cluster, urls)
	if running {
		return fmt.Errorf("another member of the cluster is running at one of %s: "+
			"stop it permanently first, or start this member without --force-new-cluster", strings.Join(urls, ", "))
	}
	return err
}

// surveyShards checks that every shard has a local replica, and finds their highest revisions.
func (f *plan) surveyShards() error {
	var missing []string
	var children []uint64
	known := map[uint64]bool{}
	for _, id := range f.state.Dead {
		known[id] = true
	}
	for _, d := range f.state.Shards {
		known[d.Shard] = true
		s, err := f.surveyShard(d)
		if err != nil {
			return fmt.Errorf("shard %d: %w", d.Shard, err)
		}
		if s == nil {
			missing = append(missing, fmt.Sprint(d.Shard))
			continue
		}
		// Fail if a merge has already handed this shard's keys over to its left neighbor. There is
		// then no way to check that the neighbor's local replica has received all of the keys.
		if s.Surrendered || d.Merge.GetPhase() == kvdpb.Merge_SURRENDERED {
			return fmt.Errorf("shard %d was in the middle of a merge that can no longer be canceled: %s", d.Shard, otherWays)
		}
		f.revision = max(f.revision, s.Revision)
		f.compacted = max(f.compacted, s.Compacted)
		children = append(children, s.Children...)
	}
	if len(missing) > 0 {
		return f.replaceMissing(missing)
	}
	for _, id := range children {
		if !known[id] {
			return fmt.Errorf("this member's replica of the placement group does not know shard %d, "+
				"which was split from one of its shards: %s", id, otherWays)
		}
	}
	f.revision = max(f.revision, f.compacted)
	return nil
}

// replaceMissing handles shards of which this member has no data. Normally it returns an error. The
// exception is a host cluster that has a single shard and exists only to run tenants. Such a
// cluster continues with an empty shard, because its tenants could not be recovered otherwise.
func (f *plan) replaceMissing(missing []string) error {
	lost := fmt.Sprintf("this member has no data of %d of the %d shards (%s)", len(missing), len(f.state.Shards),
		strings.Join(missing, ", "))
	switch {
	case len(f.state.Tenants) == 0 || len(f.state.Shards) != 1 || version.Level(f.state.Level) < version.Level5:
		return errors.New(lost + ": " + otherWays)
	case !neverWritten(f.state) && !f.cfg.Flags.Tenants.DiscardHostKeys:
		return errors.New(lost + ", and the host cluster may have had keys of its own: " +
			"use a member that has the shard, or add --force-discard-host-keys to recover the tenants without those keys")
	}
	f.emptyShard, f.revision, f.compacted = true, f.state.CompactRevision, f.state.CompactRevision
	return nil
}

// neverWritten reports whether the placement state shows that the cluster is still at its first
// revision.
func neverWritten(s *kvdpb.PlacementState) bool {
	later := func(b *kvdpb.RevisionTimes) bool { return b.Revision > clusterstate.FirstRevision || len(b.More) > 0 }
	return s.CompactRevision <= clusterstate.FirstRevision && !slices.ContainsFunc(s.Times, later) &&
		!s.Shards[0].Restored && s.Standby == nil && s.Origin == nil
}

// surveyShard examines the local replica of a shard. It returns nil if there is none with data.
func (f *plan) surveyShard(d *kvdpb.Descriptor) (*shardstate.Survey, error) {
	mine := d.ReplicaOn(f.member)
	if mine == nil {
		return nil, nil
	}
	replica := mine.Replica
	dir := manager.StoreDir(filepath.Join(f.dir, manager.Dir), d.Shard, replica)
	there, err := joining.Exists(dir)
	if err != nil {
		return nil, err
	}
	log, err := f.cfg.Logs.Log(groups.ID(f.cluster, d.Shard), replica)
	if err != nil {
		return nil, err
	}
	began := slices.ContainsFunc(d.Initial, func(r *kvdpb.Replica) bool { return r.Replica == replica })
	switch {
	case !there && d.Phase == kvdpb.Descriptor_SEEDING:
		// The shard is the new half of an unfinished split, so its parent shard still has the data.
		// The split will later continue or be canceled.
		return &shardstate.Survey{}, nil
	case !there, log.Last > 0 && !log.Member:
		return nil, nil
	}
	s, err := f.surveyStore(d, replica, dir)
	if err != nil {
		return nil, err
	}
	// A replica whose store is still empty is usable only if its Raft log has all of the shard's
	// data. For that, the shard must have started empty and the log must be untruncated. A replica
	// that was created by a split or a restore, or that joined later, does not qualify. Its initial
	// data is copied directly into its store and is never in its log.
	seeded := d.Parent != 0 || d.Restored
	if !s.Begun && (seeded || !log.Whole) {
		return nil, nil
	}
	if log.Last > 0 {
		f.survivors = append(f.survivors, multiraft.Survivor{Shard: groups.ID(f.cluster, d.Shard), Replica: replica})
		return s, nil
	}
	// The replica has a store but no Raft log. That is fine for one of the shard's initial replicas
	// that was never started: it can start the Raft group from its store. A replica that was
	// started has lost its log. It is unusable, because the log may have had writes that the store
	// lacks.
	started, err := manager.WasStarted(filepath.Join(f.dir, manager.Dir), d.Shard, replica)
	if err != nil || started || !began {
		return nil, err
	}
	return s, nil
}

func (f *plan) surveyStore(d *kvdpb.Descriptor, replica uint64, dir string) (s *shardstate.Survey, err error) {
	store, err := f.cfg.Engine.Open(dir)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	if s, err = shardstate.SurveyStore(store); err != nil {
		return nil, err
	}
	if len(f.state.Shards) > 1 {
		var stored shardstate.State
		f.auditErr = cmp.Or(f.auditErr, stored.LoadFrom(store), stored.Txns.Load(store),
			f.cfg.cluster(f.cluster, f.member).audit(&f.audit, d.Shard, replica, d.Start, &stored, store.AppliedIndex()))
	}
	return s, f.cfg.Logs.Commands(groups.ID(f.cluster, d.Shard), replica, store.AppliedIndex(), s.Add)
}

// reportPartialTxns logs a warning about cross-shard transactions that are only partly committed
// after the recovery, with the command that removes them. It does not roll them back itself,
// because that would also discard all later writes.
func (f *plan) reportPartialTxns() {
	log := f.cfg.Logger
	if f.tenant != "" {
		log = log.With(zap.String("tenant", f.tenant))
	}
	if f.auditErr != nil {
		log.Warn("--force-new-cluster: cannot check for partial cross-shard transactions; check your application's data", zap.Error(f.auditErr))
	} else if p := f.audit.result(); p.count > 0 {
		log.Warn("--force-new-cluster: this member has only a part of some cross-shard transactions; "+
			"to remove them, run the remedy before clients connect. It reverts all writes after its revision, "+
			"which can be long before the first partial revision: review its plan",
			zap.Int("transactions", p.count), zap.Int64("first-partial-revision", p.first),
			zap.String("remedy", fmt.Sprintf("kvctl undo '' --prefix --to-rev %d", p.lastComplete)))
	}
	if f.compactLater {
		log.Warn("--force-new-cluster: the history was not compacted, so that the undo remains possible; "+
			"after the undo, run this remedy, so that clients with watches list their keys again",
			zap.String("remedy", fmt.Sprintf("kvctl compaction %d", f.revision)))
	}
}

// prepare collects the Raft log entries that make this member the only member of the cluster. If
// it already is, the cluster still gets a new incarnation ID and a raised revision, because the
// directory may be an old copy.
func (f *plan) prepare() error {
	var commands [][]byte
	if !f.alreadyAlone() {
		if err := f.surveyShards(); err != nil {
			return err
		}
	}
	if !f.alreadyAlone() || version.Level(f.state.Level) >= version.Level7 {
		cmd, err := f.replayed.ForceNewCluster(&kvdpb.ForceNewCluster{
			Member: f.member, Revision: f.revision, CompactRevision: f.compacted, EmptyShard: f.emptyShard,
			AlreadyAlone: f.alreadyAlone(),
		})
		if err != nil {
			return err
		}
		commands = append(commands, cmd)
	}
	// A standby's revisions are those of its source.
	if bump := min(f.cfg.Flags.BumpRevision, math.MaxInt64/8); bump != 0 && f.state.Standby == nil {
		reserved := f.replayed.State().WindowEnd
		if bump < 0 {
			bump = backup.BumpFor(reserved)
		}
		f.revision = reserved + bump
		// A compaction could discard the history that the undo of partial transactions needs.
		f.compactLater = f.auditErr == nil && f.audit.result().count > 0
		more, err := f.replayed.ContinueAt(f.member, f.replica, f.revision, !f.compactLater)
		if err != nil {
			return err
		}
		commands = append(commands, more...)
	}
	f.survivors = append(f.survivors, multiraft.Survivor{
		Shard: groups.ID(f.cluster, placement.Shard), Replica: f.replica, Commands: commands,
	})
	return nil
}
