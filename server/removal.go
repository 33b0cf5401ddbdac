package server

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

const (
	// minRemovalRetry and maxRemovalRetry bound the pause between checks for this member's removal.
	minRemovalRetry = 100 * time.Millisecond
	maxRemovalRetry = time.Second
)

// awaitRemoval detects that this member's removal is complete. Once the member is leaving and has
// no shards left, it polls the peers. Raft does not always deliver the final removal entry to the
// removed member, and without polling that member's clients would hang.
func (m *Member) awaitRemoval(ctx context.Context) {
	id, probes := m.host.Identity, 0
	for {
		changed := m.cluster.Placement.Changed()
		v := m.cluster.Placement.View()
		var again <-chan time.Time
		if v.Departs(id.Member) {
			if !m.hasShards() {
				// Probe the peers to learn whether the removal is complete. They always reject this
				// member's probe, but they return ErrRemoved only once the removal is complete.
				_, err := joining.ProbePeers(ctx, m.host.Config, id.Cluster, id.Member, joining.PeersOf(v.Members))
				if errors.Is(err, joining.ErrRemoved) {
					m.cluster.Membership.MarkRemoved()
					return
				}
				probes++
			}
			again = time.After(timeutil.BackoffDelay(minRemovalRetry, maxRemovalRetry, probes))
		}
		select {
		case <-again:
		case <-changed:
		case <-m.cluster.Membership.Removed():
			return
		case <-ctx.Done():
			return
		}
	}
}

// detectExclusion tells a member that was removed while it was down from one that has lost quorum.
// The former has left the placement group, so it never hears from a leader again, and its own state
// may not show the removal. While there is no leader, the member therefore queries its peers in
// turn.
func (m *Member) detectExclusion(ctx context.Context) {
	c, self, turn := m.cluster, m.host.Identity.Member, 0
	for range timeutil.EveryAfter(ctx, m.host.Config.ElectionTimeout) {
		if c.Placement.SequencerMember() != 0 {
			c.Membership.SetExcluded(false)
			continue
		}
		v := c.Placement.View()
		// An ordinary bootstrap must make no gRPC call (see peer.Probe).
		if c.Membership.Excluded() || !joining.HasServed(v.Peer(self)) {
			continue
		}
		if peers := slices.DeleteFunc(v.Everybody(), func(id uint64) bool { return id == self || !c.Alive(id) }); len(peers) > 0 {
			turn++
			c.Membership.SetExcluded(m.isUnlistedAt(ctx, peers[turn%len(peers)]))
		}
	}
}

// isUnlistedAt reports whether a peer has quorum, and knows that this member has left the member
// list.
func (m *Member) isUnlistedAt(ctx context.Context, peer uint64) bool {
	ctx, cancel := context.WithTimeout(ctx, m.host.Config.ElectionTimeout)
	defer cancel()
	conn, err := m.cluster.Conn(peer)
	if err != nil {
		return false
	}
	resp, err := kvdpb.NewMembershipClient(conn).Describe(ctx, &kvdpb.MembershipRequest{Level: uint32(version.Newest)})
	return err == nil && slices.ContainsFunc(resp.Departing, func(d *kvdpb.Member) bool { return d.Id == m.host.Identity.Member && d.Unlisted })
}

func (m *Member) hasShards() (has bool) {
	m.cluster.Manager.Each(func(*shard.Replica) bool {
		has = true
		return false
	})
	return has
}

// disconnectRemoved closes the connections to removed members after a delay. A member that
// has not noticed its removal then reconnects and learns of it.
func (m *Member) disconnectRemoved(ctx context.Context) {
	// A removed member needs the connections to finish its clients' last requests.
	disconnectDelay := 2 * clientGrace(m.host.Config.ElectionTimeout)
	var pending sync.WaitGroup
	defer pending.Wait()
	var leaving []*kvdpb.Member
	for {
		changed := m.cluster.Placement.Changed()
		v := m.cluster.Placement.View()
		for _, other := range leaving {
			if v.Removed(other.Id) {
				pending.Go(func() {
					if timeutil.Sleep(ctx, disconnectDelay) {
						m.host.Mesh.Disconnect(other.Id)
					}
				})
			}
		}
		leaving = v.Departing
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}

// Removed reports whether a member's error means that the member was removed from its cluster,
// which is a normal exit.
func Removed(err error) bool { return errors.Is(err, joining.ErrRemoved) }
