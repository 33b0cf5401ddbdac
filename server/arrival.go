package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/server/internal/joining"
)

// arrive has this member found by the others, and returns once it is certain that it is who the
// flags say.
func (m *Member) arrive(ctx context.Context) error {
	c := m.cluster
	c.Go(m.forsake)
	c.Go(m.awaitRemoval)
	c.Go(m.tellWhenUnreached)
	return m.recognize(ctx)
}

// settled is called when the cluster has answered.
func (m *Member) settled() {
	m.host.Roster.Confirm()
	m.cluster.Go(m.moveInList)
}

// recognize refuses the directory of another member, whose data clients would find here. Members
// are renamed, and the flags of a cluster's beginning go stale; a member whose peer URL has changed
// as well is a mix-up of directories.
func (m *Member) recognize(ctx context.Context) error {
	id, cfg := m.host.Identity, m.host.Config
	if !id.Unverified {
		return nil
	}
	for {
		changed := m.cluster.Placement.Changed()
		me := m.cluster.Placement.View().Member(id.Member)
		if me == nil {
			// It has not heard of the cluster's beginning yet, which is in its directory.
			me = id.InitialMember(id.Member)
		}
		if me != nil {
			if joining.SharesURL(me.PeerUrls, cfg.AdvertisePeerURLs.StringSlice()) {
				return nil
			}
			return fmt.Errorf("data directory %q belongs to member %q (%x) of cluster %x at %s, "+
				"but the flags describe a different member, %q at %s: use another data directory, "+
				"or start the original member with its own name",
				cfg.DataDir, me.Name, me.Id, id.Cluster, strings.Join(me.PeerUrls, ","), cfg.Name, cfg.AdvertisePeerURLs)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
