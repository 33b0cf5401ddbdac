package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/kvd-io/kvd/server/internal/joining"
)

// verifyIdentity returns an error if the data directory belongs to another member. A different
// --name and different bootstrap flags do not prove that, because members can be renamed and
// bootstrap flags become outdated. It fails only if the peer URLs differ too.
func (m *Member) verifyIdentity(ctx context.Context) error {
	id, cfg := m.host.Identity, m.host.Config
	if !id.Unverified {
		return nil
	}
	for {
		changed := m.cluster.Placement.Changed()
		me := m.cluster.Placement.View().Member(id.Member)
		if me == nil {
			// The member has not applied the cluster's bootstrap entry yet, so use the initial
			// member list that is stored in the data directory.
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
