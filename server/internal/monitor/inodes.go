package monitor

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/disk/retryfs"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/server/internal/cluster"
)

const inodeCheckInterval = time.Second

// watchInodes marks this member as unfit to own shards while its disk is out of inodes, so that
// other members take over its shards. It avoids reporting the disk as full, because that would stop
// all writes in the cluster. The disk is reported as full only while some Raft group needs this
// member for quorum.
func (m *Monitor) watchInodes(ctx context.Context) {
	disks, log := m.hostCluster.Host.Disks, m.hostCluster.Log
	for timeutil.Sleep(ctx, inodeCheckInterval) {
		var dir string
		if i := slices.IndexFunc(disks.Dirs, retryfs.OutOfInodes); i >= 0 {
			dir = disks.Dirs[i]
		}
		switch before := disks.Health.OutOfInodes(); {
		case dir == before:
		case dir == "":
			log.Info("inodes are available again", zap.String("dir", before))
		default:
			log.Error("the disk has no free inodes: check it with df -i, and delete files of other programs", zap.String("dir", dir))
		}
		disks.Health.SetOutOfInodes(dir)
		disks.NeededWithoutInodes.Store(dir != "" && m.needed(ctx))
	}
}

// needed reports whether some Raft group needs this member for quorum, counting only the other
// hosts that are running and have free inodes.
func (m *Monitor) needed(ctx context.Context) bool {
	hosts, able := m.hostCluster, map[uint64]bool{}
	for _, host := range hosts.Placement.View().Everybody() {
		able[host] = host != hosts.Identity.Member && hosts.Alive(host) && hosts.Fitness.Ask(ctx, host).GetOutOfInodes() == ""
	}
	for c := range m.all {
		canWrite := func(member uint64) bool {
			host, err := c.Groups.HostOf(member)
			return err == nil && able[host]
		}
		for _, voters := range voterSets(c.Cluster) {
			if quorum := len(voters)/2 + 1; slices.Contains(voters, c.Identity.Member) && count(voters, canWrite) < quorum {
				return true
			}
		}
	}
	return false
}

// voterSets returns the voting members of the placement group and of each shard.
func voterSets(c *cluster.Cluster) [][]uint64 {
	ofPlacement, _ := c.Groups.KnownVoters(placement.Shard) // on error, the list is empty
	sets := [][]uint64{slices.Collect(maps.Values(ofPlacement))}
	for _, d := range c.Placement.View().Map.Live() {
		var voters []uint64
		for _, r := range d.Replicas {
			if !r.NonVoting {
				voters = append(voters, r.Member)
			}
		}
		sets = append(sets, voters)
	}
	return sets
}

func count(members []uint64, matches func(uint64) bool) (n int) {
	for _, member := range members {
		if matches(member) {
			n++
		}
	}
	return n
}
