package server

import (
	"fmt"
	"iter"
	"slices"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/version"
)

// roster tells the mesh who the hosts are, and where. The member list of the first cluster says so;
// until that has answered, the flags and the data directory do.
type roster struct {
	cfg *config.Config
	id  *identity
	// cluster is the first one.
	cluster *Cluster
	// found is closed once the cluster has answered: the member list tells where the others are.
	found chan struct{}
}

func (r *roster) view() *clusterstate.View { return r.cluster.placement.View() }

// peerURLs are where the mesh may find a member. As long as the cluster has not answered, that is
// also where --initial-cluster has it: all members may have moved while none ran.
func (r *roster) peerURLs(member uint64) []string {
	v := r.view()
	if known := v.Peer(member); known != nil {
		select {
		case <-r.found:
			return known.PeerUrls
		default:
		}
		if known.Name == "" {
			return known.PeerUrls
		}
		return union(known.PeerUrls, r.cfg.InitialPeerURLs(known.Name))
	}
	if v.Initialized() {
		return nil
	}
	for _, p := range r.id.peers {
		if uint64(p.MemberID) == member {
			return p.PeerURLs
		}
	}
	if r.id.birth != nil {
		for _, b := range r.id.birth.Members {
			if b.Id == member {
				return b.PeerUrls
			}
		}
	}
	return nil
}

// reachable are the peer URLs that this member tells the others: those of the member list, and
// those that it was given.
func (r *roster) reachable() []string {
	own := r.cfg.AdvertisePeerURLs.StringSlice()
	if me := r.view().Member(r.id.member); me != nil {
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

// others is how many other members there are, as far as is known.
func (r *roster) others() int {
	n := len(r.id.peers)
	if r.id.birth != nil {
		n = len(r.id.birth.Members) - 1
	}
	if r.cluster.placement != nil {
		if v := r.view(); v.Initialized() {
			// Members that are leaving are connected until they are gone; this one may be leaving.
			n = len(v.Members) + len(v.Departing) - 1
		}
	}
	return max(n, 0)
}

// certifiable returns what tells the mesh whose certificates are whose; nil where
// --peer-skip-client-san-verification says not to look.
func (r *roster) certifiable() func() iter.Seq2[uint64, []string] {
	if r.cfg.PeerTLS.SkipClientSANVerify {
		return nil
	}
	return func() iter.Seq2[uint64, []string] {
		return func(yield func(uint64, []string) bool) {
			v := r.view()
			for _, members := range [2][]*kvdpb.Member{v.Members, v.Departing} {
				for _, member := range members {
					if !yield(member.Id, member.PeerUrls) {
						return
					}
				}
			}
		}
	}
}

// allowed refuses members that the cluster does not know.
func (r *roster) allowed(member uint64) error {
	v := r.view()
	switch {
	case v.Removed(member):
		return peer.ErrRemoved
	case v.Initialized() && v.Peer(member) == nil:
		return fmt.Errorf("member %x is not part of the cluster", member)
	}
	return nil
}

func (r *roster) began(member uint64) bool { return begun(r.view().Peer(member)) }

func (r *roster) level() version.Level { return r.view().Level() }
