package clusterstate

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func compareAlarms(a, b *kvdpb.Alarm) int {
	return cmp.Or(cmp.Compare(a.Member, b.Member), cmp.Compare(a.Type, b.Type), cmp.Compare(a.Cause, b.Cause))
}

// raiseAlarm activates an alarm. It replaces s.Alarms instead of modifying the slice in place.
func (s *State) raiseAlarm(c *kvdpb.RaiseAlarm) *kvdpb.PlacementResult {
	a := c.GetAlarm()
	if !raisable(a.GetType()) {
		return Reject(kvdpb.PlacementResult_INVALID, "alarm of type %d", a.GetType())
	}
	shards := s.held(a.Member, a.Shards)
	if len(shards) == 0 && len(a.Shards) > 0 {
		return applied() // the alarm names only replicas that no longer exist
	}
	at, found := slices.BinarySearchFunc(s.Alarms, a, compareAlarms)
	if found {
		s.addShards(at, shards)
		return applied()
	}
	if len(s.Alarms) >= maxAlarms {
		return Reject(kvdpb.PlacementResult_INVALID, "%d alarms are already active", len(s.Alarms))
	}
	added := proto.CloneOf(a)
	added.Shards = shards
	s.Alarms = slices.Insert(slices.Clone(s.Alarms), at, added)
	s.dirty.meta = true
	return applied()
}

// held returns those of the given shards that have a replica on the member, in ascending order.
// Replicas that are still joining do not count.
func (s *State) held(member uint64, shards []uint64) (held []uint64) {
	for _, id := range shards {
		if r := replicaOn(s.Shards[id], member); r != nil && !r.Joining {
			held = append(held, id)
		}
	}
	slices.Sort(held)
	return slices.Compact(held)
}

// addShards adds shard IDs to the alarm s.Alarms[at].
func (s *State) addShards(at int, shards []uint64) {
	all := slices.Concat(s.Alarms[at].Shards, shards)
	slices.Sort(all)
	if all = slices.Compact(all); len(all) == len(s.Alarms[at].Shards) {
		return
	}
	next := proto.CloneOf(s.Alarms[at])
	next.Shards = all
	s.Alarms = slices.Clone(s.Alarms)
	s.Alarms[at] = next
	s.dirty.meta = true
}

// clearAlarm deactivates the alarms that match the command, if any.
func (s *State) clearAlarm(c *kvdpb.ClearAlarm) *kvdpb.PlacementResult {
	gone := func(a *kvdpb.Alarm) bool {
		return a.Member == c.GetAlarm().GetMember() && a.Type == c.GetAlarm().GetType() &&
			(c.AnyCause || a.Cause == c.GetAlarm().GetCause())
	}
	if slices.ContainsFunc(s.Alarms, gone) {
		s.Alarms = slices.DeleteFunc(slices.Clone(s.Alarms), gone)
		s.dirty.meta = true
	}
	return applied()
}

// setDowngrade records the downgrade target version.
func (s *State) setDowngrade(c *kvdpb.Downgrade) *kvdpb.PlacementResult {
	s.downgrade = proto.CloneOf(c)
	s.dirty.meta = true
	return applied()
}
