package multiraft

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4"

	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// listingPause, multiplied by the number of Raft groups, is the shortest time between two listings
// of their voters. It bounds the cost while thousands of groups start.
const listingPause = 200 * time.Microsecond

// neighbors keeps this member connected to the voters of its Raft groups. Followers send each other
// nothing until their leader fails, and a new connection may be impossible by then.
//
// The connections carry no Raft messages, so they wake no idle group.
type neighbors struct {
	h *Host
	// changed signals that a replica has started or its group's membership has changed.
	changed chan struct{}
	// members lists the other members that vote in a group with a local replica.
	members atomic.Pointer[[]uint64]
}

func newNeighbors(h *Host) *neighbors {
	n := &neighbors{h: h, changed: make(chan struct{}, 1)}
	n.members.Store(new([]uint64))
	return n
}

// refresh makes run list the voters again. It does not block.
func (n *neighbors) refresh() { syncutil.Wake(n.changed) }

func (n *neighbors) run() {
	// Repeat the calls of Keep, because the address of a new voter may become known only later.
	again := time.NewTicker(n.h.cfg.Election)
	defer again.Stop()
	for {
		groups := 0
		select {
		case <-n.h.ctx.Done():
			return
		case <-n.changed:
			groups = n.list()
		case <-again.C:
		}
		for _, member := range *n.members.Load() {
			n.h.cfg.Mesh.Keep(member)
		}
		if groups > 0 && !timeutil.Sleep(n.h.ctx, time.Duration(groups)*listingPause) {
			return
		}
	}
}

// list updates n.members, and returns the number of local groups.
func (n *neighbors) list() int {
	groups := n.h.groups()
	found := make(map[uint64]struct{})
	for i := range groups {
		for _, addr := range groups[i].Replicas {
			if member, ok := parseAddress(addr); ok && member != n.h.cfg.MemberID {
				found[member] = struct{}{}
			}
		}
	}
	n.members.Store(new(slices.Sorted(maps.Keys(found))))
	return len(groups)
}

// groups describes the groups of all local replicas, with the voters that each replica has applied.
// It returns nil while the host is closing.
func (h *Host) groups() []dragonboat.ShardInfo {
	if h.enter() != nil {
		return nil
	}
	defer h.leave()
	if info := h.nh.GetNodeHostInfo(dragonboat.NodeHostInfoOption{SkipLogInfo: true}); info != nil {
		return info.ShardInfoList
	}
	return nil
}
