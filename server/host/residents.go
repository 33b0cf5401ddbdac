package host

import (
	"fmt"
	"path/filepath"
	"sync"

	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

// Resident is the interface through which the host notifies one of its clusters: the host cluster
// or a tenant. Raft and the mesh call its methods from their own goroutines, with shard IDs that
// are local to that cluster. The methods must not block.
type Resident interface {
	// View returns the cluster state as this member has applied it.
	View() *clusterstate.View
	// Home returns the ID of the host on which the given replica of a shard runs; see
	// multiraft.Config.Home.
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

// Attach registers a cluster with the host. It must be called before the cluster's first replica
// starts. Once the host cluster is attached, the peer mesh takes its addresses from that cluster's
// member list.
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

// find maps a host-wide Raft group ID to its cluster and the shard ID within that cluster. The
// cluster is nil if it is not attached.
func (r *residents) find(group uint64) (_ Resident, shard uint64) {
	number, shard := groups.Split(group)
	if c, ok := r.clusters.Load(number); ok {
		return c.(Resident), shard
	}
	return nil, 0
}

// home implements multiraft.Config.Home: it returns the ID of the host that runs a replica. If the
// replica's cluster is not registered with Host.Attach, home returns (0, true), which makes Raft
// drop that replica's messages.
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
