package monitor

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/internal/cluster"
)

// findDroppedReplicas tells the shard managers which replicas have moved away while writes wait for
// disk space. The Raft log may then be blocked, so the local cluster state no longer changes, and
// only the deletion of those replicas would unblock the log.
func (m *Monitor) findDroppedReplicas(ctx context.Context) {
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
func (m *Monitor) shardsOfAnyPeer(ctx context.Context, c *cluster.Cluster) []*kvdpb.Descriptor {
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
