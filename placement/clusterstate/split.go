package clusterstate

import (
	"bytes"
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// BeginSplit starts a split by creating the descriptor of a new child shard for the keys from c.Key
// on. If the command is repeated before the child serves keys, it returns the same child.
func (s *State) BeginSplit(c *kvdpb.BeginSplit) *kvdpb.PlacementResult {
	parent := s.Shards[c.GetParent()]
	switch {
	case parent == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d does not exist", c.GetParent())
	case parent.Phase != kvdpb.Descriptor_LIVE:
		return Reject(kvdpb.PlacementResult_INVALID, "shard %d is not live yet", parent.Shard)
	case parent.Generation != c.Generation:
		return Reject(kvdpb.PlacementResult_STALE, "shard %d is at generation %d, not %d", parent.Shard, parent.Generation, c.Generation)
	case !keyspace.Valid(c.Key) || bytes.Compare(c.Key, parent.Start) <= 0 || bytes.Compare(c.Key, parent.End) >= 0:
		return Reject(kvdpb.PlacementResult_INVALID, "%s is not strictly inside [%s, %s) of shard %d",
			keyspace.Format(c.Key), keyspace.Format(parent.Start), keyspace.Format(parent.End), parent.Shard)
	}
	if refused := busyMerging(parent); refused != nil {
		return refused
	}
	if r := parent.Changing(); r != nil {
		return busyChanging(parent, r)
	}
	if refused := s.refuseCorrupt(parent); refused != nil {
		return refused
	}
	if child := s.seedingChild(parent.Shard); child != nil {
		if bytes.Equal(child.Start, c.Key) {
			return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(child)}
		}
		return Reject(kvdpb.PlacementResult_STALE, "shard %d is being split at %s already, by shard %d",
			parent.Shard, keyspace.Format(child.Start), child.Shard)
	}
	if s.NextShard == ^uint64(0) {
		return Reject(kvdpb.PlacementResult_INVALID, "no shard id is left")
	}
	child := &kvdpb.Descriptor{
		Shard:      s.NextShard,
		Start:      bytes.Clone(c.Key),
		End:        bytes.Clone(parent.End),
		Generation: parent.Generation + 1,
		Parent:     parent.Shard,
		Phase:      kvdpb.Descriptor_SEEDING,
	}
	// A Raft group starts with voters only, so learners receive a copy of the child later.
	for i, r := range slices.DeleteFunc(slices.Clone(parent.Replicas), (*kvdpb.Replica).GetLearner) {
		child.Replicas = append(child.Replicas, &kvdpb.Replica{Member: r.Member, Replica: uint64(i) + 1, NonVoting: r.NonVoting})
		child.Initial = append(child.Initial, &kvdpb.Replica{Member: r.Member, Replica: uint64(i) + 1, NonVoting: r.NonVoting})
	}
	s.NextShard++
	s.setShard(child)
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(child)}
}

// seedingChild returns the shard that is being split off parent and does not serve keys yet, or
// nil. There is never more than one such shard, but the function picks the lowest ID anyway, so
// that the result cannot depend on map order.
func (s *State) seedingChild(parent uint64) *kvdpb.Descriptor {
	var found *kvdpb.Descriptor
	for _, d := range s.Shards {
		if d.Phase == kvdpb.Descriptor_SEEDING && d.Parent == parent && (found == nil || d.Shard < found.Shard) {
			found = d
		}
	}
	return found
}

// ConfirmSeed records that a member has durably stored the seed (initial copy of the data) of a
// split's child shard. Once a majority of the child's initial voters has a seed, the same entry
// also moves the key range from the parent to the child.
func (s *State) ConfirmSeed(c *kvdpb.ConfirmSeed) *kvdpb.PlacementResult {
	child := s.Shards[c.GetChild()]
	if child == nil || child.Parent == 0 {
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d does not exist or was not split from another", c.GetChild())
	}
	if !slices.ContainsFunc(child.Replicas, func(r *kvdpb.Replica) bool { return r.Member == c.Member }) {
		return Reject(kvdpb.PlacementResult_INVALID, "member %016x has no replica of shard %d", c.Member, child.Shard)
	}
	if slices.Contains(child.Seeded, c.Member) {
		return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(child)}
	}
	next := proto.CloneOf(child)
	next.Seeded = append(next.Seeded, c.Member)
	slices.SortFunc(next.Seeded, cmp.Compare)
	s.setShard(next)
	s.activateChild(next)
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(next)}
}

// activateChild moves the key range of a split's child shard from the parent to the child, if a
// majority of the child's voters has the initial copy of the data. It modifies child, which must be
// a fresh copy.
func (s *State) activateChild(child *kvdpb.Descriptor) {
	if child.Phase != kvdpb.Descriptor_SEEDING || !seededMajority(child) {
		return
	}
	parent := proto.CloneOf(s.Shards[child.Parent])
	parent.End = child.Start
	parent.Generation++
	child.Generation = parent.Generation
	child.Phase = kvdpb.Descriptor_LIVE
	s.setShard(parent)
}

// seededMajority reports whether a majority of the shard's initial voters has the seed, the initial
// copy of the data from the parent shard.
func seededMajority(d *kvdpb.Descriptor) bool {
	return replication.HasQuorum(d.Initial, func(r *kvdpb.Replica) bool { return slices.Contains(d.Seeded, r.Member) })
}

// AbortSplit cancels a split, provided that no member has confirmed an initial copy (seed) of the
// child shard yet. The child's ID is never reused.
func (s *State) AbortSplit(c *kvdpb.AbortSplit) *kvdpb.PlacementResult {
	if _, ok := s.Dead[c.GetChild()]; ok {
		return applied()
	}
	child := s.Shards[c.GetChild()]
	switch {
	case child == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d does not exist", c.GetChild())
	case child.Phase != kvdpb.Descriptor_SEEDING:
		return Reject(kvdpb.PlacementResult_STALE, "shard %d lives", child.Shard)
	case len(child.Seeded) > 0:
		return Reject(kvdpb.PlacementResult_STALE, "shard %d has a seed on %d members", child.Shard, len(child.Seeded))
	}
	delete(s.Shards, child.Shard)
	s.dirty.shards[child.Shard] = struct{}{}
	s.Dead[child.Shard] = struct{}{}
	s.dirty.dead[child.Shard] = struct{}{}
	s.Changed()
	return applied()
}

// markSplit records whether the balancer may remove the boundary at a shard's start. A shard's
// start never changes, so the mark stays with its boundary through later splits and merges.
func (s *State) markSplit(c *kvdpb.MarkSplit) *kvdpb.PlacementResult {
	d := s.Shards[c.GetShard()]
	switch {
	case s.Level < version.Level8:
		return Reject(kvdpb.PlacementResult_INVALID, "the cluster is at level %d, and the command needs level %d", s.Level, version.Level8)
	case d == nil:
		return Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d does not exist", c.GetShard())
	}
	d = proto.CloneOf(d)
	d.SplitAutomatically = c.Automatic
	s.setShard(d)
	s.Changed()
	return applied()
}
