package forcenew

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// Stage is how far a host has carried out an order. The order's file is named after it, and moves
// to the next stage by a rename.
type Stage string

const (
	// Prepared means that the new stores are built, and that the outcome is unknown.
	Prepared Stage = "recovery.prepared"
	// Committed means that the order must be installed before any replica starts.
	Committed Stage = "recovery.committed"
	// Installed means that replicas may have run since.
	Installed Stage = "recovery.installed"
)

// RestoredFile is created by the operator in a data directory that was restored from a volume
// snapshot. The member then starts no replica until a recovery has removed the file.
const RestoredFile = "recovery.signal"

// AwaitsRecovery reports whether a data directory has a RestoredFile, and no committed order.
func AwaitsRecovery(dir string) (bool, error) {
	restored, err := joining.Exists(filepath.Join(dir, RestoredFile))
	committed, failed := joining.Exists(filepath.Join(dir, string(Committed)))
	return restored && !committed, errors.Join(err, failed)
}

// These names are in the directory of the host cluster or of a tenant.
const (
	stagingDir   = "recovery.stores"
	followupFile = "recovery.followup"
)

// ReadOrder returns the order that is at a stage in a data directory, or nil.
func ReadOrder(dir string, stage Stage) (*kvdpb.RecoveryOrder, error) {
	return readFile[kvdpb.RecoveryOrder](filepath.Join(dir, string(stage)))
}

// ReadFollowup returns the work that a recovery has left in a cluster's directory, or nil.
func ReadFollowup(dir string) (*kvdpb.RecoveryFollowup, error) {
	return readFile[kvdpb.RecoveryFollowup](filepath.Join(dir, followupFile))
}

// FinishFollowup records that the work of ReadFollowup is done.
func FinishFollowup(dir string) error { return remove(filepath.Join(dir, followupFile)) }

// Followups counts the clusters on this host that have work left from a recovery.
func (d *Disk) Followups() (n uint32, err error) {
	clusters, err := d.clusters()
	for _, l := range clusters {
		there, failed := joining.Exists(filepath.Join(l.dir, followupFile))
		err = errors.Join(err, failed)
		if there {
			n++
		}
	}
	return n, err
}

func readFile[T any, M interface {
	*T
	proto.Message
}](path string) (M, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	m := M(new(T))
	if err == nil {
		err = proto.Unmarshal(b, m)
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return m, nil
}

func writeFile(path string, m proto.Message) error {
	b, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	return diskutil.WriteAtomically(path, b)
}

func remove(path string) error {
	if there, err := joining.Exists(path); err != nil || !there {
		return err
	}
	return errors.Join(os.RemoveAll(path), diskutil.SyncDir(filepath.Dir(path)))
}

func rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return errors.Join(diskutil.SyncDir(filepath.Dir(to)), diskutil.SyncDir(filepath.Dir(from)))
}

func (d *Disk) path(stage Stage) string { return filepath.Join(d.Dir, string(stage)) }

func (l local) staged(r *kvdpb.ShardRebuild) string {
	return manager.StoreDir(filepath.Join(l.dir, stagingDir), r.Into.Shard, 1)
}

// Build creates the stores of an order's new shards next to the old ones, which it leaves
// unchanged. No replica may be running.
func (d *Disk) Build(ctx context.Context, o *kvdpb.RecoveryOrder) error {
	if err := d.Discard(); err != nil {
		return err
	}
	for _, c := range o.Clusters {
		if _, err := clusterstate.StateFromProto(proto.CloneOf(c.State)); err != nil {
			return err
		}
		for _, r := range c.Rebuilds {
			l := d.cluster(c.Number, c.Member)
			_, err := l.build(ctx, r, l.staged(r))
			if err = cmp.Or(err, diskutil.SyncDir(l.dir)); err != nil {
				return fmt.Errorf("rebuild shard %d: %w", r.Shard, err)
			}
		}
	}
	return nil
}

// withCopy calls fn with a temporary copy of the store that r builds on.
func (l local) withCopy(r *kvdpb.ShardRebuild, fn func(dir string) error) error {
	dir := filepath.Join(l.dir, stagingDir, fmt.Sprintf("copy-%x", rand.Uint64()))
	if err := l.Engine.Inspect(l.store(r.Shard, r.Replica), func(s *mvcc.Store) error { return s.Checkpoint(dir) }); err != nil {
		return err
	}
	return errors.Join(fn(dir), os.RemoveAll(dir))
}

// build calls shard.Salvage for a local replica.
func (l local) build(ctx context.Context, r *kvdpb.ShardRebuild, dir string) (reverted *kvdpb.Revert, err error) {
	log := func(applied uint64, fn func(multiraft.Entry) error) error {
		if r.Last <= applied {
			return nil
		}
		return l.Logs.Entries(l.group(r.Shard), r.Replica, applied, fn)
	}
	err = l.withCopy(r, func(scratch string) (err error) {
		reverted, err = shard.Salvage(ctx, l.Engine, scratch, log, r, dir)
		return err
	})
	return reverted, err
}

// Prepare stores an order for which Build has succeeded.
func (d *Disk) Prepare(o *kvdpb.RecoveryOrder) error { return writeFile(d.path(Prepared), o) }

// Commit makes the next start install the prepared order.
func (d *Disk) Commit() error { return rename(d.path(Prepared), d.path(Committed)) }

// Discard deletes the prepared order, if any, and the stores that Build has created.
func (d *Disk) Discard() error {
	clusters, err := d.clusters()
	if err = errors.Join(err, remove(d.path(Prepared))); err != nil {
		return err
	}
	for _, l := range clusters {
		err = errors.Join(err, remove(filepath.Join(l.dir, stagingDir)))
	}
	return err
}

// Install carries out a committed order, before Raft starts. After a crash, it can be repeated.
func (d *Disk) Install(o *kvdpb.RecoveryOrder) error {
	for _, c := range o.Clusters {
		l := d.cluster(c.Number, c.Member)
		if err := l.install(c); err != nil {
			return fmt.Errorf("%s: %w", l.dir, err)
		}
	}
	if err := d.endRestore(); err != nil {
		return err
	}
	// Keep only what a repeated command and the other survivors need, and not the users' password
	// hashes in the cluster states.
	if err := writeFile(d.path(Installed), &kvdpb.RecoveryOrder{Id: o.Id, Plan: o.Plan, Requested: o.Requested}); err != nil {
		return err
	}
	return errors.Join(remove(d.path(Committed)), d.Discard())
}

// ApplyCommittedState applies the committed entries in the log of the host cluster's placement
// group to its store, before Raft starts. A member that is paused from its start knows its peers
// and users only from that store, which a volume snapshot leaves behind the log.
func (d *Disk) ApplyCommittedState() (err error) {
	l := d.cluster(groups.HostCluster, d.Member)
	started, err := d.Logs.Replicas()
	if err != nil {
		return err
	}
	group := l.group(placement.Shard)
	log, err := d.Logs.Log(group, started[group])
	if err != nil {
		return err
	}
	store, err := d.Engine.Open(filepath.Join(l.dir, joining.PlacementDir))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	var index uint64
	p, err := placement.Foresee(placement.NewStorage(store), func(after uint64, fn func([]byte) error) error {
		return d.Logs.Entries(group, started[group], after, func(e multiraft.Entry) error {
			if e.Index > log.Commit {
				return nil
			}
			index = e.Index
			return fn(e.Cmd)
		})
	})
	if errors.Is(err, multiraft.ErrUnrecovered) || err == nil && index == 0 {
		return nil
	} else if err != nil {
		return err
	}
	state, err := clusterstate.StateFromProto(p)
	if err != nil {
		return err
	}
	return placement.Install(placement.NewStorage(store), state, index)
}

// endRestore lets members that were restored from different times connect to each other again.
func (d *Disk) endRestore() error {
	signal := filepath.Join(d.Dir, RestoredFile)
	if restored, err := joining.Exists(signal); err != nil || !restored {
		return err
	}
	if err := d.Logs.ForgetLineage(); err != nil {
		return err
	}
	return remove(signal)
}

func (l local) install(c *kvdpb.ClusterOrder) error {
	for _, r := range c.Rebuilds {
		to := l.store(r.Into.Shard, 1)
		moved, err := joining.Exists(to)
		if err == nil && !moved {
			err = rename(l.staged(r), to)
		}
		if err != nil {
			return err
		}
	}
	for _, k := range c.Keep {
		if err := manager.Keep(l.shards(), k); err != nil {
			return err
		}
	}
	state, err := clusterstate.StateFromProto(c.State)
	if err != nil {
		return err
	}
	store, err := l.Engine.Open(filepath.Join(l.dir, joining.PlacementDir))
	if err != nil {
		return err
	}
	if err := errors.Join(placement.Install(placement.NewStorage(store), state, c.Index), store.Close()); err != nil {
		return err
	}
	err = l.Logs.Reset(l.group(placement.Shard), c.Replica, c.Index, c.Term, multiraft.Membership{Voters: c.Voters, NonVoting: c.NonVoting})
	if err != nil || c.Followup == nil {
		return err
	}
	return writeFile(filepath.Join(l.dir, followupFile), c.Followup)
}
