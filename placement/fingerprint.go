package placement

import (
	"slices"
	"sync"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// To detect divergence, replicas of the placement group are compared by a checksum of their whole
// state at one raft index. The state changes constantly and replicas lag by different amounts, so
// each replica keeps its last few state snapshots (views). Two replicas are compared at the largest
// index for which both still have a view.

// maxRecentViews is the number of recent cluster state snapshots (views) that a node keeps, so that
// replicas can be compared at the same raft index. Keeping them is cheap, because views share their
// unchanged parts.
const maxRecentViews = 8

type recentViews struct {
	sync.Mutex
	views []*clusterstate.View
}

func (r *recentViews) add(v *clusterstate.View) {
	r.Lock()
	defer r.Unlock()
	if len(r.views) == maxRecentViews {
		r.views = slices.Delete(r.views, 0, 1)
	}
	r.views = append(r.views, v)
}

func (r *recentViews) list() []*clusterstate.View {
	r.Lock()
	defer r.Unlock()
	return slices.Clone(r.views)
}

// StateIndexes returns the raft indexes at which this member can still compute a checksum of the
// cluster state (see StateHash), in ascending order.
func (n *Node) StateIndexes() []uint64 {
	var all []uint64
	for _, v := range n.recent.list() {
		if v.Initialized() {
			all = append(all, v.Index)
		}
	}
	return all
}

// StateHash returns the checksum of the cluster state at the largest of the given indexes for which
// this member still keeps a view. index is 0 if there is no such view.
func (n *Node) StateHash(indexes []uint64) (index, hash uint64, err error) {
	var found *clusterstate.View
	for _, v := range n.recent.list() {
		if v.Initialized() && slices.Contains(indexes, v.Index) {
			found = v
		}
	}
	if found == nil {
		return 0, 0, nil
	}
	hash, err = found.Hash()
	return found.Index, hash, err
}

// HashScheme is the version of the cluster state checksum. Increment it whenever the computation
// changes, so that different builds do not mistake their different checksums for diverged replicas.
const HashScheme = 1
