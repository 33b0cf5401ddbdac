package host

import (
	"fmt"
	"iter"
	"slices"
	"sync/atomic"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/multiraft/lineage"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/version"
)

// Roster tells the peer mesh which hosts exist and what their addresses are. It uses the host
// cluster's member list. Until that list is available, it uses the flags and the data directory.
type Roster struct {
	cfg *config.Config
	id  *joining.Identity
	// hostCluster provides the host cluster's state, including its member list. It is nil until
	// Host.Attach registers the host cluster.
	hostCluster atomic.Pointer[Resident]
	confirmed   chan struct{}
	// lineage detects a member whose Raft log was rolled back. It is nil with --unsafe-no-fsync,
	// because a power loss is then allowed to roll the log back.
	lineage *lineage.Table
	// newer is the newest member list that a peer has reported, and callers holds the unknown
	// members that have tried to connect. See roster_newer.go.
	newer   atomic.Pointer[kvdpb.MembershipResponse]
	callers chan caller
}

func newRoster(cfg *config.Config, id *joining.Identity) *Roster {
	r := &Roster{cfg: cfg, id: id, confirmed: make(chan struct{}), callers: make(chan caller, maxCallers)}
	if !cfg.UnsafeNoFsync {
		r.lineage = lineage.New(id.Member, func(member uint64) bool { return r.view().Removed(member) })
	}
	return r
}

// Confirm records that this member has caught up with the cluster state, which means that its
// member list is up to date. It must be called only once.
func (r *Roster) Confirm() {
	if r.lineage != nil {
		r.lineage.Joined()
	}
	close(r.confirmed)
}

// Confirmed returns a channel that is closed once this member has caught up with the cluster; see
// Confirm.
func (r *Roster) Confirmed() <-chan struct{} { return r.confirmed }

// view returns the state of the host cluster, which is empty until that cluster is attached.
func (r *Roster) view() *clusterstate.View {
	if c := r.hostCluster.Load(); c != nil {
		return (*c).View()
	}
	return &clusterstate.View{}
}

// peerURLs returns the URLs at which the peer mesh should dial a member. Until this member has
// caught up, they include the URLs in --initial-cluster, because all members may have changed
// addresses while they were stopped.
func (r *Roster) peerURLs(member uint64) []string {
	if known := r.peer(member); known != nil {
		select {
		case <-r.confirmed:
			return known.PeerUrls
		default:
		}
		if known.Name == "" {
			return known.PeerUrls
		}
		return union(known.PeerUrls, r.cfg.InitialPeerURLs(known.Name))
	}
	if r.view().Initialized() {
		return nil
	}
	for _, p := range r.id.Peers {
		if uint64(p.MemberID) == member {
			return p.PeerURLs
		}
	}
	return r.id.InitialMember(member).GetPeerUrls()
}

// OwnURLs returns the peer URLs that this member advertises: those in the member list and those in
// its flags.
func (r *Roster) OwnURLs() []string {
	own := r.cfg.AdvertisePeerURLs.StringSlice()
	if me := r.view().Member(r.id.Member); me != nil {
		return union(me.PeerUrls, own)
	}
	return own
}

func union(a, b []string) []string {
	all := slices.Clone(a)
	for _, url := range b {
		if !slices.Contains(all, url) {
			all = append(all, url)
		}
	}
	return all
}

// peerCount returns the number of other members, as far as it is known.
func (r *Roster) peerCount() int {
	n := len(r.id.Peers)
	if r.id.Bootstrap != nil {
		n = len(r.id.Bootstrap.Members) - 1
	}
	if v := r.view(); v.Initialized() {
		// Leaving members stay connected until they are gone. This member may be one of them.
		n = len(v.Members) + len(v.Departing) - 1
	}
	return max(n, 0)
}

// certificateHolders returns a function that lists all members and their peer URLs. The peer mesh
// checks the certificates of connecting peers against that list. With
// --peer-skip-client-san-verification, certificateHolders returns nil.
func (r *Roster) certificateHolders() func() iter.Seq2[uint64, []string] {
	if r.cfg.PeerTLS.SkipClientSANVerify {
		return nil
	}
	return func() iter.Seq2[uint64, []string] {
		return func(yield func(uint64, []string) bool) {
			for _, member := range r.Members() {
				if !yield(member.Id, member.PeerUrls) {
					return
				}
			}
		}
	}
}

// allowed rejects members that the cluster does not know.
func (r *Roster) allowed(member uint64) error {
	v := r.view()
	switch {
	case v.Removed(member):
		return peer.ErrRemoved
	case v.Initialized() && r.peer(member) == nil:
		return fmt.Errorf("member %x is not part of the cluster", member)
	}
	return nil
}

func (r *Roster) hasServed(member uint64) bool { return joining.HasServed(r.view().Peer(member)) }

func (r *Roster) level() version.Level { return r.view().Level() }
