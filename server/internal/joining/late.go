package joining

import (
	"context"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/version"
)

// MissedLevel returns the compatibility level that a cluster has reached while its initial member
// me had never served, or level 0 if no peer reports one. The member must record that level in its
// data directory, as the others did before the rise. Until then, handshakes take the directory for
// one of another cluster with the same ID.
//
// The caller must know that its directory has never served either. Otherwise the directory does
// belong to another cluster.
func MissedLevel(ctx context.Context, cfg *config.Config, birth *clusterstate.Cluster, me uint64) version.Level {
	var urls []string
	for _, m := range birth.Members {
		if m.Id != me {
			urls = append(urls, m.PeerUrls...)
		}
	}
	clientTLS, err := cfg.PeerClientTLS()
	if err != nil || len(urls) == 0 {
		return version.Level0
	}
	resp, err := describeAny(ctx, urls, clientTLS, requestTimeout, true)
	if err != nil || resp.ClusterId != birth.ID || version.Level(resp.Level) > version.Newest ||
		!slices.ContainsFunc(resp.Members, func(m *kvdpb.Member) bool { return m.Id == me && !HasServed(m) }) {
		return version.Level0
	}
	return version.Level(resp.Level)
}
