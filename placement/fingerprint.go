package placement

import (
	"slices"
	"sync"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// Replicas of the group are compared by checksums of their whole state at one raft index. The state
// changes constantly and replicas lag differently, so each keeps its last few views. Two replicas
// are compared at the largest index that both still have.

// maxRecentViews is the number of views that a node keeps for this comparison. They are cheap,
// because views share their unchanged parts.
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

// StateIndexes returns the raft indexes of the views that this member still keeps, in ascending
// order.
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

// HashScheme is the version of the checksum. Raise it with every change of the hash, so that
// different builds do not mistake that for divergence.
const HashScheme = 1
