package placement

import (
	"fmt"

	"github.com/kvd-io/kvd/internal/store/eventlog"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// replicaChange is a decision of the scheduler.
type replicaChange struct {
	command *kvdpb.PlacementCommand
	reason  string
	// view is the cluster state on which the decision is based.
	view *clusterstate.View
}

// event describes a change whose proposal has ended with err.
func (c replicaChange) event(name func(member uint64) string, err error) *kvdpb.ClusterEvent {
	if add := c.command.GetAddReplica(); add != nil {
		d := c.view.Map.ByID(add.Shard)
		what := fmt.Sprintf("add a replica of shard %d on %s", add.Shard, name(add.Member))
		if old := d.ReplicaByID(add.Replaces); old != nil {
			what = fmt.Sprintf("move a replica of shard %d from %s to %s", add.Shard, name(old.Member), name(add.Member))
		} else if d.ReplicaOn(add.Member) != nil {
			what = fmt.Sprintf("let the replica of shard %d on %s vote", add.Shard, name(add.Member))
		}
		return eventlog.Decision(what, c.reason, err, add.Shard)
	}
	if remove := c.command.GetRemoveReplica(); remove != nil {
		member := c.view.Map.ByID(remove.Shard).ReplicaByID(remove.Replica).GetMember()
		return eventlog.Decision(fmt.Sprintf("remove the replica of shard %d on %s", remove.Shard, name(member)), c.reason, err, remove.Shard)
	}
	if c.command.GetLimitReplicas().GetLimited() {
		return eventlog.Finished("keep three replicas per shard", "more replicas do not fit on the members' disks", err)
	}
	return eventlog.Finished("lift the limit of three replicas per shard", "disk space no longer requires it", err)
}
