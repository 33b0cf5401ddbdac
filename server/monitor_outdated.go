package server

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/shard"
)

const (
	// recoveryInterval is how often outdated replicas are compared with their owners, and
	// recoveryTimeout limits each request of that round.
	recoveryInterval = 2 * time.Second
	recoveryTimeout  = 5 * time.Second
	// A shard's size is an estimate, so a rebuild needs 1/sizeMargin of it in addition.
	sizeMargin = 8
)

// outdatedReplica is a local replica that has missed writes because the disk was full.
type outdatedReplica struct {
	cluster *cluster.Cluster
	shard   *kvdpb.Descriptor
	mine    *kvdpb.Replica
	state   fitness.Replica
	// held is the size of the local store, and current that of the owner's store.
	held, current int64
	// copyWaits means that a new copy does not fit next to the local store.
	copyWaits bool
}

func (r outdatedReplica) group() uint64 { return r.cluster.Groups.ID(r.shard.Shard) }

// recoverReplicas returns outdated replicas to service once they have caught up, and replaces those
// that cannot catch up.
func (m *hostMonitor) recoverReplicas(ctx context.Context) {
	h := m.hostCluster.Host
	var targets map[uint64]uint64
	var unseeded timeutil.DebounceSet[uint64]
	for timeutil.Sleep(ctx, recoveryInterval) {
		var all []outdatedReplica
		all, targets = m.compareWithOwners(ctx, targets)
		m.releaseSplits(ctx, all, &unseeded)
		disks, _ := h.Disks.Bytes() // the space guard logs an error
		if len(disks) == 0 {
			continue
		}
		free := aboveRecovery(disks[0], space.ReserveOf(disks[0], h.Config.DiskReserveBytes))
		if r := nextRebuild(all, free); r != nil {
			m.request(ctx, *r, "rebuilding an outdated replica to make space for the shard's current data", &kvdpb.PlacementCommand{
				Command: &kvdpb.PlacementCommand_RebuildReplica{
					RebuildReplica: &kvdpb.RebuildReplica{Shard: r.shard.Shard, Config: r.shard.Config, Replica: r.mine.Replica},
				},
			})
		}
	}
}

// compareWithOwners returns the replicas that are still outdated, and their owners' applied indexes
// by group. A replica has caught up once it has reached that index of the previous round (targets).
func (m *hostMonitor) compareWithOwners(ctx context.Context, targets map[uint64]uint64) (all []outdatedReplica, next map[uint64]uint64) {
	h, waits := m.hostCluster.Host, map[uint64]bool{}
	if len(h.Disks.Health.Shortage().Replicas) == 0 {
		return nil, nil
	}
	for _, p := range h.Raft.Copies().Incoming() {
		waits[p.Group] = strings.Contains(p.Waiting, transfer.ErrNoSpace.Error())
	}
	next = map[uint64]uint64{}
	for c := range m.all {
		for _, i := range m.outdatedShards(ctx, c.Cluster) {
			r := outdatedReplica{cluster: c.Cluster, shard: i.Descriptor, mine: i.Descriptor.ReplicaOn(c.Identity.Member)}
			if r.mine == nil || !shard.Phase(i.Status.GetPhase()).Owns() {
				continue
			}
			group := r.group()
			r.state, r.current, r.copyWaits = h.Disks.Health.Replica(group), i.Status.SizeBytes, waits[group]
			if local, ok := c.Manager.Replica(r.shard.Shard); ok {
				status := local.Status()
				if !r.state.Paused && status.AppliedIndex >= cmp.Or(targets[group], i.Status.AppliedIndex) {
					m.outdated.Delete(group)
					continue
				}
				r.held = status.SizeBytes
			}
			all, next[group] = append(all, r), i.Status.AppliedIndex
		}
	}
	return all, next
}

func (m *hostMonitor) outdatedShards(ctx context.Context, c *cluster.Cluster) []router.ShardInfo {
	ctx, cancel := context.WithTimeout(ctx, m.scaled(recoveryTimeout))
	defer cancel()
	infos, _, _ := c.Router.ShardsAmong(ctx, func(live []*kvdpb.Descriptor) []*kvdpb.Descriptor { // fails only if there are no shards
		return slices.DeleteFunc(slices.Clone(live), func(d *kvdpb.Descriptor) bool {
			_, outdated := m.outdated.Load(c.Groups.ID(d.Shard))
			return !outdated
		})
	})
	return infos
}

// nextRebuild chooses a replica whose outdated store is in the way, or returns nil. A paused
// replica never learns of deletions, so only a rebuild frees their space. No store is given up
// unless the current data of all outdated replicas would fit. free is negative on a full disk.
func nextRebuild(all []outdatedReplica, free int64) (best *outdatedReplica) {
	left := free
	for i, r := range all {
		if r.mine.Leaving || r.mine.Rebuild && !r.mine.Joining {
			return nil // space is about to be freed
		}
		left += r.held - r.current - r.current/sizeMargin
		helps := r.copyWaits || r.state.Paused && free < 0 && r.held > r.current
		if helps && r.state.Spare && !r.mine.NonVoting && r.shard.Changing() == nil &&
			(best == nil || r.held-r.current > best.held-best.current) {
			best = &all[i]
		}
	}
	if left < 0 {
		return nil
	}
	return best
}

// releaseSplits removes this member from shards that were split off while it was paused. It has no
// store for them, and neither half can move until the split has finished on every member.
func (m *hostMonitor) releaseSplits(ctx context.Context, all []outdatedReplica, unseeded *timeutil.DebounceSet[uint64]) {
	var groups []uint64
	for _, r := range all {
		if d := r.shard; !r.state.Paused || d.Parent == 0 || slices.Contains(d.Seeded, r.mine.Member) || d.Changing() != nil {
			continue
		}
		groups = append(groups, r.group())
		if unseeded.Age(time.Now(), r.group()) >= m.scaled(giveUpAfter) {
			m.request(ctx, r, "leaving a new shard, because the disk is too full to finish its split", &kvdpb.PlacementCommand{
				Command: &kvdpb.PlacementCommand_RemoveReplica{
					RemoveReplica: &kvdpb.RemoveReplica{Shard: r.shard.Shard, Config: r.shard.Config, Replica: r.mine.Replica},
				},
			})
		}
	}
	unseeded.Observe(time.Now(), groups)
}

// request proposes a replica change. The next round repeats it if it fails.
func (m *hostMonitor) request(ctx context.Context, r outdatedReplica, what string, cmd *kvdpb.PlacementCommand) {
	ctx, cancel := context.WithTimeout(ctx, m.scaled(recoveryTimeout))
	defer cancel()
	level := zap.WarnLevel
	_, err := r.cluster.Placement.Update(ctx, cmd)
	if err != nil {
		level = zap.DebugLevel
	}
	r.cluster.Log.Log(level, what, zap.Uint64("shard", r.shard.Shard), zap.Error(err))
}

// findDroppedReplicas tells the shard managers which replicas have moved away while writes wait for
// disk space. The Raft log may then be blocked, so the local cluster state no longer changes, and
// only the deletion of those replicas would unblock the log.
func (m *hostMonitor) findDroppedReplicas(ctx context.Context) {
	for timeutil.Sleep(ctx, recoveryInterval) {
		for c := range m.all {
			if !m.hostCluster.Host.Disks.Waiting() {
				break
			}
			c.Manager.RetireDropped(m.shardsOfAnyPeer(ctx, c.Cluster))
		}
	}
}

// shardsOfAnyPeer returns the live shards as another member knows them, or nil if that member does
// not respond. It asks a random member, because some may be blocked too.
func (m *hostMonitor) shardsOfAnyPeer(ctx context.Context, c *cluster.Cluster) []*kvdpb.Descriptor {
	peers := slices.DeleteFunc(c.Placement.View().Everybody(), func(id uint64) bool { return id == c.Identity.Member || !c.Alive(id) })
	if len(peers) == 0 {
		return nil
	}
	conn, err := c.Conn(peers[rand.IntN(len(peers))])
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, m.scaled(recoveryTimeout))
	defer cancel()
	resp, _ := kvdpb.NewSurvivorsClient(conn).List(ctx, &kvdpb.SurvivorsRequest{}) // the next round asks again
	return resp.GetShards()
}
