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
	// minRemovalRetry and maxRemovalRetry bound the pause between checks for this member's removal.
	minRemovalRetry = 100 * time.Millisecond
	maxRemovalRetry = 5 * time.Second
	// disconnectDelay is how long a removed member stays connected. It stops gracefully, and needs
	// its peers for the last requests of its clients.
	disconnectDelay = 2 * serving.ClientGrace
)

// awaitRemoval asks the peers whether this member's removal is complete, once it is leaving and has
// no shards left. Raft does not always deliver the final entry to the removed member, whose clients
// would then wait in vain.
func (m *Member) awaitRemoval(ctx context.Context) {
	id, pause := m.host.Identity, minRemovalRetry
	for {
		changed := m.cluster.Placement.Changed()
		v := m.cluster.Placement.View()
		var again <-chan time.Time
		if v.Departs(id.Member) {
			if !m.hasShards() {
				// The peers reject the probe in either case, but with a different reason.
				_, err := joining.ProbePeers(ctx, m.host.Config, id.Cluster, id.Member, joining.PeersOf(v.Members))
				if errors.Is(err, joining.ErrRemoved) {
					m.cluster.Membership.MarkRemoved()
					return
				}
				pause = min(2*pause, maxRemovalRetry)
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

// disconnectRemoved closes the connections to removed members after disconnectDelay. A member that
// has not noticed its removal then reconnects and is told.
func (m *Member) disconnectRemoved(ctx context.Context) {
	changed := make(chan struct{}, 1)
	defer m.cluster.Placement.Subscribe(func(*clusterstate.View) {
		select {
		case changed <- struct{}{}:
		default:
		}
	})()
	var pending sync.WaitGroup
	defer pending.Wait()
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
				pending.Go(func() { m.disconnect(ctx, id) })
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
	case <-time.After(disconnectDelay):
		m.host.Mesh.Disconnect(member)
	case <-ctx.Done():
	}
}

// Removed reports whether a member's error means that the member was removed from its cluster,
// which is a normal exit.
func Removed(err error) bool { return errors.Is(err, joining.ErrRemoved) }
