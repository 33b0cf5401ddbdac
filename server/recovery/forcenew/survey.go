package forcenew

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Disk is the data of one host.
type Disk struct {
	// Dir is the data directory, and Member the host's ID.
	Dir    string
	Member uint64
	Engine *mvcc.Engine
	Logs   *multiraft.Logs
	// Restored is the result of AwaitsRecovery.
	Restored bool
}

// local is a host's data of one cluster.
type local struct {
	*Disk
	number uint32
	member uint64
	dir    string
}

func (d *Disk) cluster(number uint32, member uint64) local {
	if number == groups.HostCluster {
		return local{d, number, member, d.Dir}
	}
	return local{d, number, member, filepath.Join(d.Dir, datadir.TenantsName, tenant.DirName(number, member))}
}

// clusters returns the host cluster and the tenants that have a directory, by number.
func (d *Disk) clusters() (map[uint32]local, error) {
	members, err := tenant.Stored(filepath.Join(d.Dir, datadir.TenantsName))
	all := map[uint32]local{groups.HostCluster: d.cluster(groups.HostCluster, d.Member)}
	for number, member := range members {
		all[number] = d.cluster(number, member)
	}
	return all, err
}

func (l local) group(shard uint64) uint64 { return groups.ID(l.number, shard) }

func (l local) shards() string { return filepath.Join(l.dir, manager.Dir) }

func (l local) store(shard, replica uint64) string {
	return manager.StoreDir(l.shards(), shard, replica)
}

// Survey describes all replicas on the disk. It changes nothing. While replicas run, the result is
// only an estimate.
func (d *Disk) Survey(ctx context.Context) (all []*kvdpb.ClusterSurvey, err error) {
	clusters, err := d.clusters()
	if err != nil {
		return nil, err
	}
	started, err := d.Logs.Replicas()
	if err != nil {
		return nil, err
	}
	for _, number := range slices.Sorted(maps.Keys(clusters)) {
		l := clusters[number]
		replica := started[l.group(placement.Shard)]
		if replica == 0 {
			continue
		}
		s, err := l.survey(ctx, replica)
		if err != nil && number != groups.HostCluster && errors.Is(err, mvcc.ErrCorrupt) {
			continue // the tenant's member cannot run, and counts as lost
		} else if err != nil {
			return nil, fmt.Errorf("%s: %w", l.dir, err)
		}
		all = append(all, s)
	}
	return all, nil
}

func (l local) survey(ctx context.Context, replica uint64) (s *kvdpb.ClusterSurvey, err error) {
	s = &kvdpb.ClusterSurvey{Number: l.number, Member: l.member, Restored: l.Restored}
	if err := retried(func() error { return l.surveyPlacement(s, replica) }); err != nil {
		return nil, err
	}
	err = manager.Stored(l.shards(), func(shard, replica uint64) {
		r := &kvdpb.ReplicaSurvey{}
		err := retried(func() error {
			r = &kvdpb.ReplicaSurvey{Shard: shard, Replica: replica}
			return cmp.Or(ctx.Err(), l.surveyShard(r))
		})
		if err != nil {
			r.Problem = err.Error()
		}
		s.Shards = append(s.Shards, r)
	})
	slices.SortFunc(s.Shards, func(a, b *kvdpb.ReplicaSurvey) int {
		return cmp.Or(cmp.Compare(a.Shard, b.Shard), cmp.Compare(a.Replica, b.Replica))
	})
	return s, cmp.Or(ctx.Err(), err)
}

// retried repeats a read that fails, because a running replica may have changed its data meanwhile.
func retried(read func() error) (err error) {
	const attempts = 5
	for range attempts {
		if err = read(); err == nil {
			break
		}
	}
	return err
}

// surveyLog fills in the position and membership of a replica whose store has the given applied
// index.
func (l local) surveyLog(r *kvdpb.ReplicaSurvey, applied uint64) error {
	log, err := l.Logs.Log(l.group(r.Shard), r.Replica)
	if err != nil {
		return err
	}
	r.Last, r.Commit, r.Terms, r.CurrentTerm = log.Last, max(log.Commit, applied), log.Terms, log.Term
	r.Voters, r.NonVoting, r.Removed, r.CommittedVoters = log.Voters, log.NonVoting, log.Removed, log.CommittedVoters
	if log.Last < applied {
		r.Last, r.Problem = applied, "its Raft log is older than its store"
	}
	return nil
}

// snapshotStorage is a read-only placement storage that does not change while it is read.
type snapshotStorage struct {
	clusterstate.Storage
	records []clusterstate.Record
	applied uint64
}

func (s *snapshotStorage) AppliedIndex() uint64 { return s.applied }

func (s *snapshotStorage) Scan(fn func(name, value []byte) error) (err error) {
	for _, r := range s.records {
		err = cmp.Or(err, fn(r.Name, r.Value))
	}
	return err
}

func (l local) surveyPlacement(s *kvdpb.ClusterSurvey, replica uint64) error {
	var stored snapshotStorage
	err := l.Engine.Inspect(filepath.Join(l.dir, joining.PlacementDir), func(store *mvcc.Store) error {
		sn := store.NewSnapshot()
		defer sn.Close()
		stored.applied = sn.AppliedIndex()
		return sn.ScanLocal([]byte(clusterstate.RecordPrefix), func(name, value []byte) error {
			stored.records = append(stored.records, clusterstate.Record{Name: slices.Clone(name), Value: slices.Clone(value)})
			return nil
		})
	})
	if err != nil {
		return err
	}
	r := &kvdpb.ReplicaSurvey{Shard: placement.Shard, Replica: replica}
	if err := l.surveyLog(r, stored.applied); err != nil {
		return err
	}
	state, err := placement.Foresee(&stored, func(after uint64, fn func([]byte) error) error {
		err := l.Logs.Commands(l.group(placement.Shard), replica, after, fn)
		if errors.Is(err, multiraft.ErrUnrecovered) {
			r.Problem, err = err.Error(), nil
		}
		return err
	})
	if err != nil {
		return err
	}
	s.Placement, s.State = r, state
	return nil
}

// storedShard is the contents of a shard's store other than the keys.
type storedShard struct {
	shardstate.State
	bounds  *shardstate.Survey
	applied uint64
	damage  error
}

func (l local) readStore(shard, replica uint64) (s *storedShard, err error) {
	s = &storedShard{}
	return s, l.Engine.Inspect(l.store(shard, replica), func(store *mvcc.Store) error {
		sn := store.NewSnapshot()
		defer sn.Close()
		s.applied, s.damage = sn.AppliedIndex(), store.Damage()
		s.bounds, err = shardstate.SurveyStore(store)
		return errors.Join(err, s.LoadFrom(sn), s.Txns.Load(sn))
	})
}

// surveyShard fills in r. If only the log cannot be read, r describes the store despite the error.
func (l local) surveyShard(r *kvdpb.ReplicaSurvey) error {
	s, err := l.readStore(r.Shard, r.Replica)
	if err != nil {
		return err
	}
	if err = l.surveyLog(r, s.applied); err == nil {
		err = l.replay(r, s)
	}
	if err != nil {
		var again error
		if s, again = l.readStore(r.Shard, r.Replica); again != nil {
			return again
		}
		r.Last, r.Commit, r.Terms, r.Reshaped, r.Undecided = s.applied, s.applied, nil, 0, nil
	}
	r.Range, r.Revision, r.HighestRevision, r.CompactRevision = s.Desc, s.LastRevision, s.bounds.Revision, s.bounds.Compacted
	r.Child, r.ChildRevision, r.Merging = s.Pending, s.PendingRevision, s.Frozen != nil || s.Absorbing != nil
	if s.Frozen.GetSurrenderedIn() != 0 {
		r.SurrenderedTo = s.Frozen.Left
	}
	kept, unread := manager.Kept(l.shards(), r.Shard, r.Replica)
	r.Reverted = kept.GetReverted()
	return cmp.Or(err, s.damage, unread)
}

// replay advances s to the end of the replica's log.
func (l local) replay(r *kvdpb.ReplicaSurvey, s *storedShard) error {
	undecided := map[string]*kvdpb.Prepared{}
	err := l.Logs.Entries(l.group(r.Shard), r.Replica, s.applied, func(e multiraft.Entry) error {
		if e.Index > r.Commit {
			maps.Copy(undecided, s.Txns.Prepared) // this entry may decide them, but may also be lost
		}
		reshapes, err := s.Foresee(e.Cmd)
		if reshapes {
			r.Reshaped = e.Index
		}
		return cmp.Or(err, s.bounds.Add(e.Cmd))
	})
	maps.Copy(undecided, s.Txns.Prepared)
	for _, id := range slices.Sorted(maps.Keys(undecided)) {
		r.Undecided = append(r.Undecided, traceOf(undecided[id]))
	}
	return err
}
