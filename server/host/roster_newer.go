package host

import (
	"context"
	"maps"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
)

// A member learns of a new member from the leader. If it was down at the time, there may be no
// leader until it accepts that new member. A member without quorum therefore asks its peers for
// their member lists, and also connects to the members of the newest list. It asks an unknown
// caller only if the caller's data directory has this cluster's incarnation ID, which a directory
// records after it has caught up as a member.
//
// Invariants:
//
//  1. A list counts only if it is a later state of this member's own history (see supersedes). So
//     every member in it was added by a committed entry, under the rules for joining.
//  2. A list never admits a member that the local state or a reachable member's list has removed.
//     A removal that none of them knows of is harmless, because Raft elects no replica whose log
//     lacks a committed entry.
//  3. The list only decides who may connect. It is never stored, and gives no member a vote.
//  4. A member that has quorum accepts exactly the members in its own state.
//
// A process that could forge a list could also claim the ID of a listed member, so the peer port
// trusts no further hosts.

const (
	// maxCallers limits the unknown callers that wait to be asked for their member lists.
	maxCallers = 16
	// A member without a leader begins to search after searchAfter election timeouts, and repeats
	// the search as often. An unknown caller starts a search at once.
	searchAfter = 3
)

// caller is an unknown member that has tried to connect, and the peer URLs that it has announced.
type caller struct {
	member uint64
	urls   []string
}

// noteCaller implements peer.Config.OnUnknown.
func (r *Roster) noteCaller(member uint64, urls []string) {
	select {
	case r.callers <- caller{member, urls}:
	default: // the member dials again
	}
}

// Newer returns a peer's member list if it is newer than this member's state, and otherwise nil.
func (r *Roster) Newer() *kvdpb.MembershipResponse {
	if list := r.newer.Load(); list != nil && supersedes(list, r.view(), r.id.Member) {
		return list
	}
	return nil
}

// Remember restores the result of Newer after a restart within the process.
func (r *Roster) Remember(list *kvdpb.MembershipResponse) { r.newer.Store(list) }

// Members returns the newest known member list, including the members that are being removed.
func (r *Roster) Members() []*kvdpb.Member {
	if list := r.Newer(); list != nil {
		return membersOf(list)
	}
	v := r.view()
	return slices.Concat(v.Members, v.Departing)
}

// peer returns a member from this member's state or from the newer list, or nil.
func (r *Roster) peer(member uint64) *kvdpb.Member {
	if m := r.view().Peer(member); m != nil {
		return m
	}
	return listed(r.Newer(), member)
}

func membersOf(list *kvdpb.MembershipResponse) []*kvdpb.Member {
	return slices.Concat(list.GetMembers(), list.GetDeparting())
}

func listed(list *kvdpb.MembershipResponse, member uint64) *kvdpb.Member {
	for _, m := range membersOf(list) {
		if m.Id == member {
			return m
		}
	}
	return nil
}

// supersedes reports whether a list is a later state of the cluster v that still has the member
// self. A recovery removes the lost members and raises the version far above theirs, so the list of
// a member that the recovery has left behind never qualifies.
func supersedes(list *kvdpb.MembershipResponse, v *clusterstate.View, self uint64) bool {
	revived := func(member uint64) bool { return !slices.Contains(list.Removed, member) }
	return v.Initialized() && list.ClusterId == v.ClusterID && list.Version > v.Map.Version() &&
		listed(list, self) != nil && !slices.ContainsFunc(v.RemovedMembers(), revived)
}

// SeekMembers keeps a member without quorum connected to all running members, until ctx ends.
func (h *Host) SeekMembers(ctx context.Context, node *placement.Node) {
	const ticksPerElection = 4
	r, leaderless := h.Roster, 0
	for range timeutil.EveryAfter(ctx, h.Config.ElectionTimeout/ticksPerElection) {
		callers := map[uint64][]string{}
		for range len(r.callers) {
			c := <-r.callers
			callers[c.member] = c.urls
		}
		leaderless++
		if node.SequencerMember() != 0 {
			leaderless = 0
			if len(callers) == 0 && r.newer.Load() == nil {
				continue
			}
			if h.catchUp(ctx, node) {
				h.replaceList(r.newer.Load(), nil)
				continue
			}
		}
		// An ordinary bootstrap must make no gRPC call (see peer.Probe).
		due := leaderless > 0 && leaderless%(searchAfter*ticksPerElection) == 0 && r.hasServed(r.id.Member)
		if due || len(callers) > 0 {
			h.RefreshMembers(ctx, callers)
			for _, m := range r.Members() {
				_, _ = h.Mesh.Connected(m.Id, peer.ChannelRequest) // starts the dial: the member may not know this one
			}
		}
	}
}

// catchUp reports whether this member has quorum, and has applied all committed changes.
func (h *Host) catchUp(ctx context.Context, node *placement.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, h.Config.ElectionTimeout)
	defer cancel()
	return node.Barrier(ctx) == nil
}

// RefreshMembers asks the connected members and the given unknown callers for their member lists,
// and keeps the newest list.
func (h *Host) RefreshMembers(ctx context.Context, callers map[uint64][]string) {
	ctx, cancel := context.WithTimeout(ctx, 2*h.Config.ElectionTimeout)
	defer cancel()
	members := slices.Sorted(maps.Keys(callers))
	for _, p := range h.Mesh.Peers() {
		if h.Mesh.Alive(p.Member) {
			members = append(members, p.Member)
		}
	}
	lists := make([]*kvdpb.MembershipResponse, len(members))
	var wg sync.WaitGroup
	for i, member := range members {
		wg.Go(func() { lists[i], _ = h.listOf(ctx, member, callers[member]) }) // a later search retries
	}
	wg.Wait()
	var newest *kvdpb.MembershipResponse
	for i, list := range lists {
		if listed(list, members[i]) != nil && list.Version > newest.GetVersion() && supersedes(list, h.Roster.view(), h.Identity.Member) {
			newest = list
		}
	}
	if old := h.Roster.newer.Load(); newest.GetVersion() > old.GetVersion() && h.replaceList(old, newest) {
		h.Log.Info("a peer has a newer member list: also accepting its members until this member has caught up",
			zap.Int("members", len(newest.Members)))
	}
}

// listOf requests a member's own member list. urls is set for a member that the mesh does not know.
func (h *Host) listOf(ctx context.Context, member uint64, urls []string) (*kvdpb.MembershipResponse, error) {
	if len(urls) > 0 {
		return joining.LocalList(ctx, h.Config, urls)
	}
	conn, err := h.Mesh.Conn(member)
	if err != nil {
		return nil, err
	}
	return kvdpb.NewMembershipClient(conn).Describe(ctx, &kvdpb.MembershipRequest{Local: true})
}

// replaceList replaces the list old, unless it has changed, and disconnects the members that only
// old has admitted.
func (h *Host) replaceList(old, next *kvdpb.MembershipResponse) bool {
	if !h.Roster.newer.CompareAndSwap(old, next) {
		return false
	}
	for _, m := range membersOf(old) {
		if h.Roster.peer(m.Id) == nil {
			h.Mesh.Disconnect(m.Id)
		}
	}
	return true
}
