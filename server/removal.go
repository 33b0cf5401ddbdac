package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/server/internal/joining"
	"github.com/kvd-io/kvd/server/internal/serving"
	"github.com/kvd-io/kvd/shard"
)

const (
	// removalFirst and removalMost are the pauses between questions whether this member is removed.
	removalFirst = 100 * time.Millisecond
	removalMost  = 5 * time.Second
	// farewell is how long the others still talk to a member that was removed: it stops
	// gracefully, and needs them for the last requests of its clients.
	farewell = 2 * serving.ClientGrace
)

// awaitRemoval asks the others whether this member is removed, once it has departed and its last
// shard is with them. Raft tells that those who stay: the entry that removes a member need not
// reach it, and what clients ask of it meanwhile waits in vain.
func (m *Member) awaitRemoval(ctx context.Context) {
	pause := removalFirst
	for {
		changed := m.cluster.Placement.Changed()
		v := m.cluster.Placement.View()
		var again <-chan time.Time
		if v.Departs(m.host.Identity.Member) {
			if !m.hasShards() {
				// They refuse whoever was removed, and one that has taken part for another reason.
				if _, err := joining.ProbePeers(ctx, m.host.Config, m.host.Identity.Cluster, m.host.Identity.Member, joining.PeersOf(v.Members)); errors.Is(err, joining.ErrRemoved) {
					m.cluster.Membership.MarkRemoved()
					return
				}
				pause = min(2*pause, removalMost)
			}
			again = time.After(pause)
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

func (m *Member) hasShards() (has bool) {
	m.cluster.Manager.Each(func(*shard.Replica) bool {
		has = true
		return false
	})
	return has
}

// forsake breaks the connections with members that have departed, after their farewell, so that
// those that have not noticed connect again and are told.
func (m *Member) forsake(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer m.cluster.Placement.Subscribe(func(*clusterstate.View) {
		select {
		case changed <- struct{}{}:
		default:
		}
	})()
	var farewells sync.WaitGroup
	defer farewells.Wait()
	var departing []uint64
	for {
		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
		v := m.cluster.Placement.View()
		for _, id := range departing {
			if v.Removed(id) {
				farewells.Go(func() { m.disconnect(ctx, id) })
			}
		}
		departing = departing[:0]
		for _, d := range v.Departing {
			departing = append(departing, d.Id)
		}
	}
}

func (m *Member) disconnect(ctx context.Context, member uint64) {
	select {
	case <-time.After(farewell):
		m.host.Mesh.Disconnect(member)
	case <-ctx.Done():
	}
}

// Removed tells whether an error of a member says that it was removed from its
// cluster, which is an orderly end.
func Removed(err error) bool { return errors.Is(err, joining.ErrRemoved) }
