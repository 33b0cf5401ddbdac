package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// RestoreConfig holds the parameters of Restore. Most fields correspond to etcdutl's flags.
type RestoreConfig struct {
	// File is the snapshot, written by kvd or etcd.
	File string
	// Base, if set, is the database that File is an extract of; see etcdfile.OpenExtract.
	Base string
	Name string
	// DataDir must not exist, or be empty; WALDir, if given, must not exist.
	DataDir, WALDir string
	// Replace allows DataDir to hold the data of a stopped member. That data is removed after a
	// successful restore, and kept if the restore fails.
	Replace bool
	// DiscardTenants allows Replace to remove a data directory that holds the data of tenants.
	DiscardTenants      bool
	InitialCluster      string
	InitialClusterToken string
	PeerURLs            []string
	SkipHashCheck       bool
	// BumpRevision, unless 0, raises the new cluster's revision and compacts all earlier revisions,
	// so that clients which had seen revisions newer than the snapshot notice the restore.
	BumpRevision uint64
	// FollowClock raises the revision further, by [BumpFor]. Unlike BumpRevision, the result may
	// differ between the members.
	FollowClock bool
	// ShardBytes is the approximate initial size of a shard. 0 means DefaultShardBytes.
	ShardBytes int64
	Logger     *zap.Logger
	// inPlace is set by RestoreInPlace.
	inPlace bool
}

// Restored describes the result of a restore.
type Restored struct {
	ClusterID, MemberID uint64
	Revision, Compacted int64
	Shards              int
	Bytes               int64
	Leases              int
}

// Restore creates one member's data directory from a snapshot file. Running it for each member,
// with the same file and flags, creates a cluster with the file's state and new IDs.
//
//  1. The whole file is read and validated before anything is written.
//  2. The shard boundaries and the new IDs are derived from the file and the flags alone, so all
//     members agree on them. All replicas of a shard get identical stores, with applied index 0 and
//     records that depend only on the descriptor and the revision. The shard's Raft group starts
//     the same way as after a split: its first log entry fails on a replica that lacks such a
//     store.
//  3. This member's stores are built in place, while a marker file prevents kvd from starting on
//     them. The directory's identity file (its stamp) is written last. Without the stamp, kvd
//     rejects the directory and the next restore clears it. Unless Replace is set, a directory that
//     has a stamp, or files that no restore created, is never modified.
//
// Revisions, versions, leases, users and roles come from the file; members, IDs and alarms do not.
// Lease countdowns restart when the cluster starts, as after a restart of etcd. Memory use does not
// depend on the file's size, except for about 200 bytes per lease.
func Restore(ctx context.Context, cfg RestoreConfig) (*Restored, error) {
	cfg.Logger = cmp.Or(cfg.Logger, zap.NewNop())
	cfg.ShardBytes = cmp.Or(cfg.ShardBytes, DefaultShardBytes)
	if err := cfg.check(); err != nil {
		return nil, err
	}
	r, err := cfg.open()
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	s, err := cfg.survey(ctx, r)
	if err != nil {
		return nil, err
	}
	c, err := cfg.cluster(ctx, r, s)
	if err != nil {
		return nil, err
	}
	me := c.Member(cfg.Name)
	activity.From(ctx).SetOutcome("The restore has stopped, and " + cfg.DataDir + " may be incomplete. Run the same command again.")
	var former *replacedDir
	if cfg.Replace {
		if former, err = setAside(cfg.DataDir, cfg.DiscardTenants); err != nil {
			return nil, err
		}
	}
	err = (&builder{cfg: &cfg, reader: r, survey: s, cluster: c, member: me.Id}).build(ctx)
	if err := former.finish(err); err != nil {
		return nil, err
	}
	return s.restored(c, me.Id), nil
}

// RestoreTenantMember is like Restore, but restores one of a tenant's initial members. The data
// directory must exist, and must not be used until RestoreTenantMember returns. It uses the fields
// File, DataDir, SkipHashCheck, BumpRevision and Logger of cfg.
func RestoreTenantMember(ctx context.Context, cfg RestoreConfig, tenant *kvdpb.Tenant, member uint64) (*Restored, error) {
	cfg.ShardBytes = legacyShardBytes
	return cfg.restoreMember(ctx, member, func(s *survey) (*clusterstate.Cluster, error) {
		return clusterstate.TenantBootstrap(tenant, s.splits)
	})
}

// RestoreInPlace is like Restore, but for a cluster that keeps the IDs of the etcd cluster that it
// replaces. init has the cluster's ID, members and level, and RestoreInPlace adds the rest. The
// caller locks the data directory, and writes its identity file afterward. RestoreInPlace uses the
// fields File, Base, DataDir, WALDir, SkipHashCheck and Logger of cfg.
//
// Clients wait for this restore, so it writes each row once and leaves the storage engine's
// compactions to the member. The rows then need at most Preflight.StoreBytes of disk space, and
// the restore needs up to an eighth of that in memory.
func RestoreInPlace(ctx context.Context, cfg RestoreConfig, init *kvdpb.PlacementInit, member uint64) (*Restored, error) {
	cfg.Logger, cfg.ShardBytes, cfg.inPlace = cmp.Or(cfg.Logger, zap.NewNop()), DefaultShardBytes, true
	return cfg.restoreMember(ctx, member, func(s *survey) (_ *clusterstate.Cluster, err error) {
		init.Shards, err = clusterstate.FirstShards(init.Members, s.splits)
		return &clusterstate.Cluster{ID: init.ClusterId, Members: init.Members, Init: init}, err
	})
}

// restoreMember fills the existing data directory of one member. bootstrap returns the new
// cluster's members and shards.
func (c *RestoreConfig) restoreMember(ctx context.Context, member uint64, bootstrap func(*survey) (*clusterstate.Cluster, error)) (*Restored, error) {
	r, err := c.open()
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }() // ignore the error: the file was only read
	s, err := c.survey(ctx, r)
	if err != nil {
		return nil, err
	}
	cluster, err := bootstrap(s)
	if err != nil {
		return nil, err
	}
	if err := c.initFromSnapshot(cluster, s); err != nil {
		return nil, err
	}
	if err := (&builder{cfg: c, reader: r, survey: s, cluster: cluster, member: member}).fill(ctx, c.DataDir); err != nil {
		return nil, err
	}
	return s.restored(cluster, member), nil
}

func (c *RestoreConfig) open() (*etcdfile.Reader, error) {
	if c.Base != "" {
		return etcdfile.OpenExtract(c.File, c.Base)
	}
	return etcdfile.Open(c.File)
}

// survey validates the file and determines the new cluster's revision and shard boundaries.
func (c *RestoreConfig) survey(ctx context.Context, r *etcdfile.Reader) (*survey, error) {
	verified := make(chan error, 1)
	if c.SkipHashCheck {
		verified <- nil
	} else {
		go func() { verified <- r.VerifySum(ctx) }()
	}
	s, err := surveyFile(ctx, r, c.ShardBytes)
	// If both the checksum and the scan fail, report the checksum error. The file is corrupt, which
	// also explains the scan error.
	if err := cmp.Or(<-verified, err); err != nil {
		return nil, fmt.Errorf("%s: %w", c.File, err)
	}
	if c.BumpRevision > 0 {
		if c.BumpRevision > math.MaxInt64/4 {
			return nil, fmt.Errorf("--bump-revision %d is too large", c.BumpRevision)
		}
		s.revision += int64(c.BumpRevision)
		s.CompactRevision = s.revision
	}
	return s, nil
}

func (s *survey) restored(c *clusterstate.Cluster, member uint64) *Restored {
	return &Restored{
		ClusterID: c.ID, MemberID: member, Revision: c.Init.Revision, Compacted: c.Init.CompactRevision,
		Shards: len(c.Init.Shards), Bytes: s.bytes, Leases: s.leases,
	}
}

// check validates the flags and reports all problems in one error.
func (c *RestoreConfig) check() error {
	var errs []error
	if c.ShardBytes < 1<<10 {
		errs = append(errs, fmt.Errorf("--shard-bytes %d is too small", c.ShardBytes))
	}
	if c.Replace && c.WALDir != "" {
		errs = append(errs, errors.New("--replace does not support a raft log outside the data directory: "+
			"remove both directories and restore without --replace"))
	}
	if c.Name == "" || c.DataDir == "" {
		errs = append(errs, errors.New("a member name and a data directory are required"))
	}
	members, err := types.NewURLsMap(c.InitialCluster)
	if err != nil {
		return errors.Join(append(errs, fmt.Errorf("--initial-cluster %q: %w", c.InitialCluster, err))...)
	}
	urls, err := types.NewURLs(c.PeerURLs)
	switch mine, ok := members[c.Name]; {
	case err != nil:
		errs = append(errs, fmt.Errorf("--initial-advertise-peer-urls: %w", err))
	case !ok:
		errs = append(errs, fmt.Errorf("couldn't find local name %q in the initial cluster configuration", c.Name))
	case !slices.Equal(slices.Sorted(slices.Values(mine.StringSlice())), slices.Sorted(slices.Values(urls.StringSlice()))):
		errs = append(errs, fmt.Errorf("--initial-cluster lists %q at %s, but --initial-advertise-peer-urls is %s",
			c.Name, strings.Join(mine.StringSlice(), ","), strings.Join(urls.StringSlice(), ",")))
	}
	return errors.Join(errs...)
}

// cluster returns the new cluster's bootstrap state. The state depends only on the file and the
// flags, so it is the same on all members. The exceptions are FollowClock and the random secret
// that signs simple tokens: the cluster uses the first member's values.
func (c *RestoreConfig) cluster(ctx context.Context, r *etcdfile.Reader, s *survey) (*clusterstate.Cluster, error) {
	sum, err := r.Sum(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.File, err)
	}
	// Include the checksum, so that restoring a different file gives a different cluster ID.
	token := fmt.Sprintf("%s\x00restored %x %d", c.InitialClusterToken, sum, c.BumpRevision)
	if c.ShardBytes == DefaultShardBytes && s.bytes > legacyShardBytes {
		// Earlier releases had a smaller default shard size, so they split this store at different
		// keys. Change the cluster token, and with it the cluster ID, so that members restored by
		// such a release cannot join this cluster.
		token += fmt.Sprint(" ", c.ShardBytes)
	}
	cluster, err := clusterstate.Bootstrap(c.InitialCluster, token, s.splits)
	if err != nil {
		return nil, err
	}
	return cluster, c.initFromSnapshot(cluster, s)
}

// initFromSnapshot copies the file's revisions, users and roles into a cluster's bootstrap state.
func (c *RestoreConfig) initFromSnapshot(cluster *clusterstate.Cluster, s *survey) (err error) {
	init := cluster.Init
	for _, d := range init.Shards {
		d.Restored = true
	}
	init.Revision, init.CompactRevision = s.revision, s.CompactRevision
	if c.FollowClock {
		// The stores stay at s.revision, because they must be identical on all members.
		init.Revision += BumpFor(s.revision)
		init.CompactRevision = init.Revision
	}
	if init.Auth, err = AuthState(&s.Auth); err != nil {
		return fmt.Errorf("%s: users and roles: %w", c.File, err)
	}
	return nil
}

// A client that has seen a revision of the old cluster resumes its watch after that revision. If a
// restored cluster uses that revision again, the client misses changes without an error. By
// default, a restore therefore continues above every revision that a client can have seen, and
// compacts there. The client then gets ErrCompacted and lists its keys again.

// FixedBump exceeds the writes that a cluster has accepted since its snapshot.
const FixedBump = 1_000_000_000

// clockEpoch and clockTick define ClockRevision. The result has at most 14 digits until 2057, which
// even Lua's JSON library encodes exactly.
var clockEpoch = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

const clockTick = 10 * time.Microsecond

// ClockRevision returns the revision at which a restore continues by default. It grows by 100,000
// per second, which is faster than a cluster's revision. So it also exceeds the revisions of a
// cluster that an earlier restore has created, whichever snapshot that restore used.
func ClockRevision() int64 { return int64(time.Since(clockEpoch) / clockTick) }

// BumpFor returns the amount that a restore adds to the given revision by default. It passes
// ClockRevision only if the clock is behind, because the next restore could otherwise end up lower.
func BumpFor(revision int64) int64 {
	if clock := ClockRevision(); clock > max(revision, FixedBump) {
		return clock - revision
	}
	return FixedBump
}

// replacedDir is an old data directory that a restore is replacing. It is kept under another name
// until the new directory is complete.
type replacedDir struct {
	path, aside string
	dir         *datadir.Dir
}

// setAside renames the data directory at path by appending ".replaced", so that a restore can take
// its place. It returns nil if there is no data directory to replace. If an interrupted restore
// left a ".replaced" directory behind, that directory is removed now or after the restore succeeds.
func setAside(path string, discardTenants bool) (*replacedDir, error) {
	r := &replacedDir{path: path, aside: filepath.Clean(path) + ".replaced"}
	for _, dir := range []string{r.path, r.aside} {
		tenants, err := os.ReadDir(filepath.Join(dir, datadir.TenantsName))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if len(tenants) > 0 && !discardTenants {
			return nil, fmt.Errorf("cannot replace %s: it holds the data of tenants (%d), which a snapshot does not contain. "+
				"Back up the tenants first (docs/backup.md#back-up-all-tenants), then add --discard-tenants", dir, len(tenants))
		}
	}
	stamp, err := datadir.Look(path)
	if err != nil {
		return nil, err
	}
	if stamp == nil {
		if _, err := os.Stat(r.aside); err != nil {
			return nil, nil
		}
		return r, nil
	}
	if r.dir, err = datadir.Open(path); err != nil {
		return nil, err // for example, a running member has locked the directory
	}
	if err := os.RemoveAll(r.aside); err != nil {
		return nil, errors.Join(fmt.Errorf("remove the data replaced by an earlier restore: %w", err), r.dir.Close())
	}
	if err := r.rename(path, r.aside); err != nil {
		return nil, errors.Join(fmt.Errorf("set the data directory aside: %w", err), r.dir.Close())
	}
	return r, nil
}

// finish removes the old data directory if the restore succeeded (failure is nil). Otherwise it
// moves the old directory back to its original path.
func (r *replacedDir) finish(failure error) error {
	if r == nil {
		return failure
	}
	switch {
	case failure == nil:
		failure = os.RemoveAll(r.aside)
	case r.dir == nil: // keep r.path: its content may not belong to this restore
		failure = fmt.Errorf("%w (the data from before an earlier, incomplete restore is in %s)", failure, r.aside)
	default:
		err := os.RemoveAll(r.path)
		if err == nil {
			err = r.rename(r.aside, r.path)
		}
		failure = errors.Join(failure, err)
	}
	if r.dir != nil {
		failure = errors.Join(failure, r.dir.Close())
	}
	return failure
}

func (r *replacedDir) rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return diskutil.SyncDir(filepath.Dir(r.aside))
}
