package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
	"github.com/kvd-io/kvd/watch"
)

// replicaTable lets the components that are built before the shard manager reach the local
// replicas. Until the manager is stored in the table, it reports that there are no replicas.
type replicaTable struct {
	manager atomic.Pointer[manager.Manager]
}

// Snapshot implements watch.Stores.
func (t *replicaTable) Snapshot(id uint64) (watch.Snapshot, error) {
	var store *mvcc.Store
	if m := t.manager.Load(); m != nil {
		store = m.Store(id)
	}
	if store == nil {
		return nil, watch.ErrNoReplica
	}
	sn := store.NewSnapshot()
	if err := sn.Err(); err != nil {
		sn.Close()
		return nil, err
	}
	return sn, nil
}

func (t *replicaTable) wake() {
	if m := t.manager.Load(); m != nil {
		m.Wake()
	}
}

// superseded implements router.Config.Superseded.
func (t *replicaTable) superseded(claim *kvdpb.AnnouncedClaim) {
	if m := t.manager.Load(); m != nil {
		if r, ok := m.Replica(claim.Shard); ok {
			r.Superseded(claim)
		}
	}
}

// Quarantined reports whether the local replica of a shard must not serve: it has diverged from the
// other replicas, or it is corrupt or outdated by a full disk and the others can serve in its
// place.
func (c *Cluster) Quarantined(id uint64) bool {
	m := c.replicas.manager.Load()
	return c.Placement.View().Corrupt(id, c.Identity.Member) || m != nil && m.Quarantined(id) || c.bypassed(id)
}

// Paused reports whether the local replica of a shard takes no writes because the disk is full.
func (c *Cluster) Paused(id uint64) bool { return c.Host.Disks.Health.Replica(c.Groups.ID(id)).Paused }

func (c *Cluster) bypassed(id uint64) bool {
	return c.Host.Disks.Health.Replica(c.Groups.ID(id)).Bypassed
}

// Stores returns the stores of the local replicas that are applying their log.
func (c *Cluster) Stores() (all []*mvcc.Store) {
	if m := c.replicas.manager.Load(); m != nil {
		m.Each(func(r *shard.Replica) bool {
			if store := r.Store(); store != nil && r.Failed() == nil {
				all = append(all, store)
			}
			return true
		})
	}
	return all
}

// Reclaim frees the disk space of compacted history in this member's replicas. It visits every
// replica even after ctx has ended, so that each replica finishes the work in the background.
func (c *Cluster) Reclaim(ctx context.Context) (first error) {
	for _, store := range c.Stores() {
		// Ignore errors from a closed store, whose replica may just have been removed, and from a
		// corrupt store, which will be replaced.
		if err := store.Reclaim(ctx); err != nil && first == nil && !errors.Is(err, mvcc.ErrClosed) && store.Damage() == nil {
			first = fmt.Errorf("kvd: could not reclaim disk space: %w", err)
		}
	}
	if first != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	return first
}

// routerReplicas implements router.Replicas.
type routerReplicas struct {
	*replicaTable
	c *Cluster
}

func (t routerReplicas) Replica(id uint64) (router.Replica, bool) {
	if m := t.manager.Load(); m != nil {
		if found, ok := m.Replica(id); ok {
			return replica{found, t.c}, true
		}
	}
	return nil, false
}

// Split implements router.Replicas. It assumes that the manager is set, as do the two methods below
// it. The router calls them only for requests, and requests arrive only after Open has set the
// manager.

func (t routerReplicas) Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	return t.manager.Load().Split(ctx, key)
}

func (t routerReplicas) CancelSplits(id uint64) [][]byte { return t.manager.Load().CancelSplits(id) }

func (t routerReplicas) CollectedRevision() int64 { return t.manager.Load().CollectedRevision() }

// replica implements router.Replica.
type replica struct {
	*shard.Replica
	c *Cluster
}

// Owner names no member if the replica may have missed ownership changes, so that the router asks
// other replicas.
func (r replica) Owner() (member, epoch uint64) {
	member, epoch = r.Replica.Owner()
	if r.c.bypassed(r.Shard()) && !r.Leads() {
		return 0, epoch
	}
	return member, epoch
}

func (r replica) Status() *kvdpb.ReplicaStatus { return r.report(r.Replica.Status()) }

func (r replica) Brief() *kvdpb.ReplicaStatus { return r.report(r.Replica.Brief()) }

// report changes the reported phase of a shard's owner to "waiting" if this member cannot reach the
// sequencer, because the owner then cannot serve any request.
func (r replica) report(s *kvdpb.ReplicaStatus) *kvdpb.ReplicaStatus {
	if shard.Phase(s.Phase).Serves() && r.c.sequencerUnreachable() {
		s.Phase = string(shard.PhaseWaiting)
	}
	return s
}

func (r replica) View(ctx context.Context, generation, applied uint64, rev int64) (router.View, error) {
	c, err := r.Copy(ctx, generation, applied, rev)
	if errors.Is(err, shard.ErrStaleCopy) || errors.Is(err, mvcc.ErrClosed) {
		return nil, fmt.Errorf("%w: %w", router.ErrStaleView, err)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// Applied returns the total number of entries that the local replicas have applied.
func (c *Cluster) Applied() uint64 {
	sum := c.Placement.View().Index
	c.Manager.Each(func(r *shard.Replica) bool {
		index, _ := r.Applied()
		sum += index
		return true
	})
	return sum
}
