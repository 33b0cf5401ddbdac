package safety

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var errCutOff = errors.New("the member cannot reach a quorum to check whether its replicas are up to date")

// lacks compares this member's replicas with the current state of the cluster. It returns nil only
// if it has observed that they have all caught up.
func (s *Safety) lacks(ctx context.Context) error {
	fresh, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(syncTimeout, s.cfg.Election))
	defer cancel()
	if s.cfg.Placement.Barrier(fresh) != nil {
		return errCutOff
	}
	if err := s.missing(true); err != nil {
		return err
	}
	infos, _, err := s.cfg.Shards(ctx)
	if err != nil {
		return errLooking
	}
	var behind, headless, unsound []uint64
	var unchecked error
	if len(s.awaited(s.cfg.Placement.View())) > 0 {
		unchecked = replication.ErrNoQuorum // Safety.missing has skipped these shards
	}
	reached, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	for _, i := range infos {
		d := i.Descriptor
		switch mine := d.ReplicaOn(s.cfg.Member); {
		case mine == nil || mine.Leaving || mine.Joining:
		case owned(i.Status):
			switch s.reaches(reached, d.Shard, i.Status.AppliedIndex) {
			case Behind:
				behind = append(behind, d.Shard)
			case Absent:
				unsound = append(unsound, d.Shard)
			}
		case s.elects(d):
			headless = append(headless, d.Shard)
		default:
			unchecked = replication.ErrNoQuorum
		}
	}
	switch {
	case len(behind) > 0:
		return s.lagOf(behind)
	case len(unsound) > 0:
		return errors.New(replicasOf(unsound, "is damaged or has not started", "are damaged or have not started"))
	case len(headless) > 0:
		return errors.New(replicasOf(headless, "is waiting for an owner", "are waiting for an owner"))
	case s.cfg.Tenants != nil:
		return cmp.Or(s.cfg.Tenants.Lacks(), unchecked)
	}
	return unchecked
}

// missing returns a *replication.Lag if the local state shows that this member must wait for
// copies:
//
//   - A learner, and a member that has not caught up since its start (starting), waits for the
//     replicas that it should get.
//   - Any member waits while one of its voters is rebuilt, or is so far behind that it receives a
//     new copy.
//   - The newest member also waits while a shard or tenant survives fewer failures than the member
//     list suggests. That happens when the replica count rises, and when a dead member is removed.
//     All members may then be receiving copies. One unready member is enough to pause a tool, and
//     the others stay available to load balancers.
//   - A tool may ignore the health of the member that it deletes next. The second newest member
//     therefore waits too while a weakened shard would lose its quorum with the newest member.
func (s *Safety) missing(starting bool) error {
	v := s.cfg.Placement.View()
	me, all := v.Member(s.cfg.Member), votingMembers(v)
	if me == nil {
		return nil
	}
	// With spare members, a repair does not depend on any particular member. It then delays only a
	// tool that removes members.
	spare := len(all) > v.WantedReplicas()
	own := starting || me.Learner || me.Promoting
	signals := !me.Learner && (starting || !spare || len(v.Departing)+len(v.RemovedMembers()) > 0)
	newer := replication.NewerMembers(all, me)
	newest, deputy := signals && len(newer) == 0, signals && len(newer) == 1
	var shards []uint64
	if own {
		shards = slices.DeleteFunc(s.awaited(v), func(id uint64) bool {
			d := v.Map.ByID(id)
			return lost(v, d) || spare && d.ReplicaOn(me.Id) == nil && !s.elects(d)
		})
	}
	// While a member is down, tools already see a problem, and its copies cannot finish.
	allUp := !slices.ContainsFunc(all, func(m *kvdpb.Member) bool { return m != me && !s.cfg.Alive(m.Id) })
	if len(shards) == 0 {
		wanted, repairs := v.WantedReplicas(), clusterstate.OrDefault(v.Settings.Repair, true)
		for _, d := range v.Map.Live() {
			listed, unlisted := countVoters(v, d)
			reports := newest || deputy && replication.Tolerates(listed) == 0 && d.VoterOn(newer[0].Id) != nil
			weak := reports && (repairs || unlisted > 0) && replication.Weaker(listed, wanted) && !lost(v, d)
			lacking := d.VoterOn(me.Id) == nil
			if weak && (allUp && s.elects(d) && !s.peerPaused(all) || newest && !spare && lacking) || lacking && d.ReplicaOn(me.Id).GetRebuild() {
				shards = append(shards, d.Shard)
			}
		}
	}
	if len(shards) > 0 {
		return &replication.Lag{Reason: replicasOf(shards, "has not been copied to a member yet", "have not been copied to a member yet")}
	}
	behind := slices.DeleteFunc(s.cfg.Receiving(), func(id uint64) bool { return v.Map.ByID(id).VoterOn(me.Id) == nil })
	if len(behind) > 0 {
		return s.lagOf(behind)
	}
	if s.cfg.MissingTenants != nil {
		return s.cfg.MissingTenants(own, (newest || deputy) && allUp)
	}
	return nil
}

// peerPaused reports whether another of the members has paused its replicas. Like a member that is
// down, it is not ready itself, and its copies cannot finish.
func (s *Safety) peerPaused(members []*kvdpb.Member) bool {
	return slices.ContainsFunc(members, func(m *kvdpb.Member) bool { return m.Id != s.cfg.Member && s.cfg.PeerPaused(m.Id) })
}

// countVoters counts a shard's voters on the members that clients see, and on those that they do
// not.
func countVoters(v *clusterstate.View, d *kvdpb.Descriptor) (listed, unlisted int) {
	unlisted = replication.Voters(d, func(id uint64) bool { return v.Peer(id).GetUnlisted() })
	return replication.Voters(d, func(uint64) bool { return true }) - unlisted, unlisted
}

// lost reports whether a shard's quorum was removed by force. Waiting for such a shard does not
// help.
func lost(v *clusterstate.View, d *kvdpb.Descriptor) bool {
	listed, unlisted := countVoters(v, d)
	return listed <= unlisted
}

// awaited returns the shards of which this member must receive a replica before it is ready.
func (s *Safety) awaited(v *clusterstate.View) []uint64 {
	wanted, me := v.WantedReplicas(), v.Member(s.cfg.Member)
	// A restored cluster of five starts with three replicas, so all of its initial members lack
	// some.
	initial := len(v.Departing)+len(v.RemovedMembers()) == 0
	return slices.DeleteFunc(v.Missing(s.cfg.Member), func(id uint64) bool {
		d := v.Map.ByID(id)
		voters := replication.Voters(d, func(id uint64) bool { return id != me.Id && v.KeepsData(id) })
		return !me.Learner && (voters >= wanted || d.Restored && initial && voters >= clusterstate.DefaultReplicas)
	})
}

// votingMembers returns the members that have started and are not learners.
func votingMembers(v *clusterstate.View) []*kvdpb.Member {
	return slices.DeleteFunc(slices.Clone(v.Members), func(m *kvdpb.Member) bool { return m.Learner || m.Name == "" })
}

// elects reports whether a shard has enough running voters to elect an owner.
func (s *Safety) elects(d *kvdpb.Descriptor) bool {
	return replication.HasQuorum(d.Replicas, func(r *kvdpb.Replica) bool { return s.cfg.Alive(r.Member) })
}

// lagOf returns the error for local replicas that are behind.
func (s *Safety) lagOf(shards []uint64) error {
	lag := &replication.Lag{Reason: replicasOf(shards, "has not caught up", "have not caught up"), Revision: math.MaxInt64}
	for _, id := range shards {
		var revision int64
		if r, ok := s.cfg.Replicas.Replica(id); ok {
			_, revision = r.Applied()
		}
		lag.Revision = min(lag.Revision, revision)
	}
	return lag
}

// replicasOf returns a sentence about the replicas of some shards, with the predicate one or many.
func replicasOf(shards []uint64, one, many string) string {
	if len(shards) == 1 {
		return fmt.Sprintf("the replica of shard %d %s", shards[0], one)
	}
	return fmt.Sprintf("the replicas of %d shards (%s) %s", len(shards), list(shards), many)
}

// list formats up to five shard IDs.
func list(shards []uint64) string {
	const most = 5
	texts := make([]string, 0, most+1)
	for i, id := range shards {
		if i == most {
			texts = append(texts, "…")
			break
		}
		texts = append(texts, fmt.Sprint(id))
	}
	return strings.Join(texts, ", ")
}
