package storage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/shard"
)

const (
	// truncateTimeout bounds the truncation of one Raft log, and maxTruncations how many run at
	// once.
	truncateTimeout = 10 * time.Second
	maxTruncations  = 8
)

// erasure removes discarded history from this member's files. It remembers its progress, so that a
// retry or another defragmentation repeats no finished work. One attempt runs at a time.
type erasure struct {
	c *cluster.Cluster
	// floorKnown is set once e.floor, the oldest retained revision, has been read from the cluster
	// state. Each defragmentation clears floorKnown, so that the revision is read again. Retries
	// keep the same revision, because it may rise every minute and they might never catch up with
	// it.
	floorKnown atomic.Bool
	// floor is the oldest retained revision; everything older is to be erased. stores holds the
	// replicas whose stores have been erased up to floor.
	floor  int64
	stores map[replicaKey]*erasedStore
	// storesFloor is floor if the last attempt has erased all stores, and otherwise 0. The Raft
	// logs may still hold older values.
	storesFloor atomic.Int64
}

// replicaKey identifies one version of a replica. It changes when the replica is rebuilt, split or
// merged.
type replicaKey struct{ shard, replica, generation uint64 }

func keyOf(r *shard.Replica) replicaKey {
	return replicaKey{r.Shard(), r.Brief().Replica, r.Descriptor().GetGeneration()}
}

type erasedStore struct {
	// index is the replica's applied Raft index when its store was erased. No later entry contains
	// an erased value.
	index     uint64
	truncated bool
}

// attempt erases as much discarded history as it can, and returns the first error that it met.
func (e *erasure) attempt(ctx context.Context) error {
	first := e.updateFloor(ctx)
	if e.floor > 0 {
		first = cmp.Or(first, e.eraseReplicas(ctx))
	}
	if first != nil {
		return first
	}
	// Only the host cluster rewrites the Raft log files. All clusters on a host share these files,
	// so a tenant must not be able to trigger a rewrite.
	if e.c.Tenant == nil && (e.floor > 0 || e.c.Placement.View().LastTenant() > 0) {
		if err := e.c.Host.Raft.EraseLogs(ctx); err != nil {
			return fmt.Errorf("raft log: %w", err)
		}
	}
	e.c.Log.Info("erased discarded history", zap.Int64("revision", e.floor))
	return nil
}

// updateFloor reads the oldest retained revision from the newest cluster state, once per
// defragmentation. It fails if this member cannot get the newest state. The member may then have
// missed a compaction that was requested through another member.
func (e *erasure) updateFloor(ctx context.Context) error {
	if e.floorKnown.Swap(true) {
		return nil
	}
	err := e.catchUp(ctx)
	if err != nil {
		e.floorKnown.Store(false)
	}
	if floor := e.c.Placement.View().HistoryFloor(); floor != e.floor {
		e.floor, e.stores = floor, map[replicaKey]*erasedStore{}
	}
	return err
}

// catchUp waits until this member has the newest cluster state.
func (e *erasure) catchUp(ctx context.Context) error {
	if e.c.Placement.SequencerMember() == 0 {
		return fmt.Errorf("the leader is %w", errUnavailable)
	}
	ctx, cancel := context.WithTimeout(ctx, e.c.Config.RequestTimeout())
	defer cancel()
	return e.c.Placement.Barrier(ctx)
}

func (e *erasure) eraseReplicas(ctx context.Context) (first error) {
	var logs errgroup.Group
	logs.SetLimit(maxTruncations)
	for _, r := range e.replicas() {
		erased, err := e.eraseStore(ctx, r)
		if err != nil {
			first = cmp.Or(first, fmt.Errorf("shard %d: %w", r.Shard(), err))
		} else if !erased.truncated {
			logs.Go(func() error {
				if err := e.truncateLog(ctx, r, erased.index); err != nil {
					return fmt.Errorf("raft log of shard %d: %w", r.Shard(), err)
				}
				erased.truncated = true
				return nil
			})
		}
	}
	first = cmp.Or(first, e.checkComplete())
	if first == nil {
		e.storesFloor.Store(e.floor)
	} else {
		e.storesFloor.Store(0)
	}
	return cmp.Or(first, logs.Wait(), e.checkComplete())
}

func (e *erasure) replicas() (all []*shard.Replica) {
	e.c.Manager.Each(func(r *shard.Replica) bool {
		all = append(all, r)
		return true
	})
	return all
}

// checkComplete fails if any local replica has not been erased, because it is not running or has
// changed in the meantime.
func (e *erasure) checkComplete() error {
	for id, d := range e.c.Placement.Map().All() {
		for _, r := range d.Replicas {
			if r.Member == e.c.Identity.Member && e.stores[replicaKey{id, r.Replica, d.Generation}] == nil {
				return fmt.Errorf("shard %d: the replica is being started, split, merged or rebuilt", id)
			}
		}
	}
	return nil
}

func (e *erasure) eraseStore(ctx context.Context, r *shard.Replica) (*erasedStore, error) {
	key, store := keyOf(r), r.Store()
	switch {
	case e.stores[key] != nil:
		return e.stores[key], nil
	case store == nil || store.CompactRevision() < e.floor:
		return nil, fmt.Errorf("the replica has not applied the compaction at revision %d", e.floor)
	case r.Pending() != nil:
		return nil, errors.New("a split is in progress") // the store still has a copy of the keys that were split off
	}
	index := store.AppliedIndex()
	if err := store.Erase(ctx); err != nil {
		return nil, err
	}
	e.stores[key] = &erasedStore{index: index}
	return e.stores[key], nil
}

// truncateLog removes a shard's Raft log entries before index. It fails if another replica still
// needs them, because that replica would then have to copy the whole shard.
func (e *erasure) truncateLog(ctx context.Context, r *shard.Replica, index uint64) error {
	ctx, cancel := context.WithTimeout(ctx, truncateTimeout)
	defer cancel()
	for _, other := range e.c.Placement.Map().ByID(r.Shard()).GetReplicas() {
		if other.Member == e.c.Identity.Member {
			continue
		}
		if err := e.awaitApplied(ctx, other.Member, r.Shard(), index); err != nil {
			return fmt.Errorf("member %x may still need it: %w", other.Member, err)
		}
	}
	applied, _ := r.Applied()
	err := e.c.Host.Raft.TruncateLog(ctx, e.c.Groups.ID(r.Shard()), index, max(index, applied))
	if errors.Is(err, multiraft.ErrRejected) {
		return fmt.Errorf("it can be truncated only after the next write to the shard: %w", err)
	}
	return err
}

// awaitApplied waits until another member's replica has applied an index.
func (e *erasure) awaitApplied(ctx context.Context, member, id, index uint64) error {
	if !e.c.Alive(member) {
		return fmt.Errorf("the member is %w", errUnavailable)
	}
	conn, err := e.c.QueryConn(member)
	if err != nil {
		return err
	}
	delays := timeutil.NewBackoff(floorPoll, floorTimeout/2)
	for delay := delays.Next(); delay < floorTimeout/2; delay = delays.Next() {
		resp, err := kvdpb.NewShardsClient(conn).Describe(ctx, &kvdpb.DescribeRequest{Shards: []uint64{id}, Brief: true})
		if err != nil || len(resp.Replicas) == 1 && resp.Replicas[0].AppliedIndex >= index {
			return err
		}
		timeutil.Sleep(ctx, delay)
	}
	return fmt.Errorf("its replica has not applied index %d", index)
}
