package host

import (
	"fmt"
	"path/filepath"
	"sync"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/server/internal/groups"
)

// Resident is a cluster that takes part in Raft on this host. Raft and the mesh call its methods
// from their own goroutines, with the cluster's own shard IDs. The methods must not block.
type Resident interface {
	// View returns the cluster state as this member has applied it.
	View() *clusterstate.View
	// Home returns the host of a replica; see multiraft.Config.Home.
	Home(shard, replica uint64) (host uint64, known bool)
	OnLeader(multiraft.LeaderEvent)
	// OnRemoved reports that this member was removed from the cluster.
	OnRemoved()
}

// residents routes the events of Raft, the mesh and the storage engine to the clusters.
type residents struct {
	// clusters maps cluster numbers to Resident.
	clusters sync.Map
	// watches is a set of *corruptionWatch.
	watches sync.Map
}

type corruptionWatch struct {
	dir    string
	notify func(store string, err error)
}

// Attach registers a cluster, which has to happen before its first replica starts. From then on,
// the member list of the host cluster also configures the mesh.
func (h *Host) Attach(number uint32, r Resident) (detach func(), err error) {
	if _, attached := h.residents.clusters.LoadOrStore(number, r); attached {
		return nil, fmt.Errorf("cluster %d runs on this host already", number)
	}
	if number == groups.HostCluster {
		h.Roster.hostCluster.Store(&r)
	}
	return func() { h.residents.clusters.Delete(number) }, nil
}

// OnCorruption calls notify when the engine finds corruption in the store at dir, or in a store
// directly below dir.
func (h *Host) OnCorruption(dir string, notify func(store string, err error)) (cancel func()) {
	w := &corruptionWatch{dir, notify}
	h.residents.watches.Store(w, nil)
	return func() { h.residents.watches.Delete(w) }
}

func (r *residents) storeCorrupt(store string, err error) {
	for key := range r.watches.Range {
		if w := key.(*corruptionWatch); w.dir == store || w.dir == filepath.Dir(store) {
			w.notify(store, err)
		}
	}
}

// find returns the cluster of a Raft group and its ID for that group. The cluster is nil unless it
// is attached.
func (r *residents) find(group uint64) (_ Resident, shard uint64) {
	number, shard := groups.Split(group)
	if c, ok := r.clusters.Load(number); ok {
		return c.(Resident), shard
	}
	return nil, 0
}

// home makes Raft drop the messages for clusters that are not attached.
func (r *residents) home(group, replica uint64) (host uint64, known bool) {
	if c, shard := r.find(group); c != nil {
		return c.Home(shard, replica)
	}
	return 0, true
}

func (r *residents) onLeader(e multiraft.LeaderEvent) {
	if c, shard := r.find(e.Shard); c != nil {
		e.Shard = shard
		c.OnLeader(e)
	}
}

func (r *residents) onReplica(e multiraft.ReplicaEvent) {
	if c, shard := r.find(e.Shard); c != nil && shard == placement.Shard && e.Kind == multiraft.ReplicaRemoved {
		c.OnRemoved()
	}
}

// hostRemoved is called when a peer rejects this host as a removed member.
func (r *residents) hostRemoved(uint64) {
	if c, _ := r.find(groups.ID(groups.HostCluster, placement.Shard)); c != nil {
		c.OnRemoved()
	}
}
