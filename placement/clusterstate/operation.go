package clusterstate

import (
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Operation is the kind of operation in progress on a shard, or empty if there is none. It is
// derived from the descriptors of the shard and its children. A shard runs one operation at a time.
type Operation string

const (
	// Splitting means that the shard is being split, and some replicas of the new child shard do
	// not have their initial copy of the data (seed) yet.
	Splitting Operation = "split"
	// Moving means that a new replica is joining the shard to replace an existing replica.
	Moving Operation = "move"
	// Adding means that an additional replica is joining.
	Adding Operation = "add"
	// Rebuilding means that a replica is being recreated from the other replicas.
	Rebuilding Operation = "rebuild"
	// Removing means that a replica is being removed from the shard. This cannot be canceled.
	Removing Operation = "remove"
	// Merging means that the shard is being merged with an adjacent shard.
	Merging Operation = "merge"
)

// Doing returns the operation in progress on a shard.
func Doing(m *Map, d *kvdpb.Descriptor) Operation {
	if d.GetMerge() != nil {
		return Merging
	}
	if r := d.Changing(); r != nil {
		switch {
		case r.Rebuild:
			return Rebuilding
		case r.Joining && r.Replaces != 0:
			return Moving
		case r.Joining:
			return Adding
		}
		return Removing
	}
	if _, splits := m.splitting[d.GetShard()]; splits {
		return Splitting
	}
	return ""
}

// Words returns a description of the operation and its phase, to be shown to operators. It calls
// name(id) to format each member ID.
func (o Operation) Words(d *kvdpb.Descriptor, name func(member uint64) string) string {
	r := d.Changing()
	switch o {
	case Splitting:
		return "split: copying"
	case Merging:
		m := d.GetMerge()
		phase := map[kvdpb.Merge_Phase]string{
			kvdpb.Merge_COPYING: "copying", kvdpb.Merge_ABORTING: "giving up", kvdpb.Merge_SURRENDERED: "absorbing",
		}[m.GetPhase()]
		if m.GetLeft() == d.GetShard() {
			return fmt.Sprintf("merge of shard %d into this one: %s", m.GetRight(), phase)
		}
		return fmt.Sprintf("merge into shard %d: %s", m.GetLeft(), phase)
	case Moving:
		from := "?"
		if old := d.ReplicaByID(r.Replaces); old != nil {
			from = name(old.Member)
		}
		return fmt.Sprintf("move %s to %s: copying", from, name(r.Member))
	case Adding:
		return fmt.Sprintf("add %s: copying", name(r.Member))
	case Rebuilding:
		phase := "checking the others"
		switch {
		case r.Joining:
			phase = "copying"
		case r.Leaving:
			phase = "leaving"
		}
		return fmt.Sprintf("rebuild %s: %s", name(r.Member), phase)
	case Removing:
		return fmt.Sprintf("remove %s: leaving", name(r.Member))
	}
	return ""
}

// SplitProgress returns how many replicas of a split's child hold its data, and how many replicas
// the child has. Joining replicas are not counted.
func SplitProgress(child *kvdpb.Descriptor) (seeded, replicas int) {
	for _, r := range child.GetReplicas() {
		if r.Joining {
			continue
		}
		replicas++
		if slices.Contains(child.Seeded, r.Member) {
			seeded++
		}
	}
	return seeded, replicas
}

// Pursues reports whether a replica move is still in progress. replica is the ID of the new
// replica, and old is the ID of the replica that it replaces.
func Pursues(d *kvdpb.Descriptor, replica, old uint64) bool {
	r, o := d.ReplicaByID(replica), d.ReplicaByID(old)
	return r != nil && !r.Leaving && (r.Replaces == old || o.GetLeaving())
}
