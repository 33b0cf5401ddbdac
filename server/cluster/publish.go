package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/version"
)

// Join returns once this member has passed the startup barrier, has caught up with the cluster and
// has published its name and client URLs.
func (c *Cluster) Join(ctx context.Context) error {
	waiting, joined := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer joined()
	if c.Tenant == nil && c.Identity.Bootstrap != nil {
		wg.Go(func() { c.recordMissedLevel(waiting) })
	}
	if c.Tenant == nil {
		wg.Go(func() { c.recordMissedRise(waiting) })
	}
	wg.Go(func() { c.explainBarrier(waiting) })
	if err := c.Placement.AwaitOldest(ctx); err != nil {
		return fmt.Errorf("wait for level %d: %w", version.Oldest, err)
	}
	if _, err := c.Placement.Current(ctx); err != nil {
		return fmt.Errorf("wait for the sequencer: %w", err)
	}
	// Catch up before publishing the name and URLs. The cluster takes their publication as a sign
	// that the member has caught up, and may then make the member a voter.
	if err := c.Placement.Barrier(ctx); err != nil {
		return fmt.Errorf("catch up with the cluster: %w", err)
	}
	if err := c.publish(ctx); err != nil {
		return fmt.Errorf("publish this member: %w", err)
	}
	return nil
}

// barrierLogInterval is how often a member logs why it waits at the startup barrier.
const barrierLogInterval = 10 * time.Second

// explainBarrier logs why a member with existing data serves nothing, until the member has passed
// the startup barrier or ctx ends.
func (c *Cluster) explainBarrier(ctx context.Context) {
	for c.Level() < version.Oldest && timeutil.Sleep(ctx, barrierLogInterval) {
		if v := c.Placement.View(); v.Initialized() && v.Level() < version.Oldest {
			c.Log.Warn("this member serves nothing until a quorum raises the cluster's level. "+
				"If other members run a release before "+version.Predecessor+", do a rolling upgrade to that release first, "+
				"or stop all members and start them with this release. If quorum is lost for good, use --force-new-cluster",
				zap.Uint32("cluster-level", uint32(v.Level())), zap.Uint32("required-level", uint32(version.Oldest)),
				zap.String("see", "docs/upgrades.md#upgrade-from-an-older-release"))
		}
	}
}

// missedLevelInterval is how often an initial member that its peers reject asks them whether they
// have raised the compatibility level without it.
const missedLevelInterval = 500 * time.Millisecond

// recordMissedLevel lets an initial member join a cluster whose level has risen before the member
// first served (see joining.MissedLevel). It returns once that cannot apply, or when ctx ends.
func (c *Cluster) recordMissedLevel(ctx context.Context) {
	unused := func() bool {
		stamp := c.Host.Dir.Identity()
		return stamp.Level < version.Level7 && len(stamp.PeerURLs) == 0 && !joining.HasServed(c.Placement.View().Peer(c.Identity.Member))
	}
	// An ordinary bootstrap must make no gRPC call (see peer.Probe).
	rejects := func(s peer.Status) bool {
		refused, ok := errors.AsType[*peer.RefusedError](s.Err)
		return ok && refused.ClusterMismatch()
	}
	for unused() && timeutil.Sleep(ctx, missedLevelInterval) {
		if !slices.ContainsFunc(c.Host.Mesh.Peers(), rejects) {
			continue
		}
		if level := joining.MissedLevel(ctx, c.Config, c.Identity.Bootstrap, c.Identity.Member); level > c.LevelMark.Level() && unused() {
			c.Log.Info("the cluster has started without this member; joining it at its level", zap.Uint32("cluster-level", uint32(level)))
			c.LogError("mark the data directory with the cluster's level", c.LevelMark.Raise(level))
		}
	}
}

// recordMissedRise records version.Oldest in a data directory below level 7, once a peer reports
// that the cluster has risen without this member. All peers then accept the directory.
func (c *Cluster) recordMissedRise(ctx context.Context) {
	reports := func(s peer.Status) bool {
		refused, ok := errors.AsType[*peer.RefusedError](s.Err)
		return ok && refused.Late()
	}
	for c.LevelMark.Level() < version.Level7 && timeutil.Sleep(ctx, missedLevelInterval) {
		if slices.ContainsFunc(c.Host.Mesh.Peers(), reports) {
			c.Log.Info("the cluster's level has risen without this member; catching up", zap.Uint32("cluster-level", uint32(version.Oldest)))
			c.LogError("mark the data directory with the cluster's level", c.LevelMark.Raise(version.Oldest))
		}
	}
}

// publish stores this member's name, client URLs and zone in the member list. If the member is
// being removed, publish does nothing and still succeeds. Such a member must keep running while the
// cluster needs its replicas, because they may be the last copies.
func (c *Cluster) publish(ctx context.Context) error {
	v := c.Placement.View()
	if v.Departs(c.Identity.Member) {
		c.Log.Warn("this member was removed, but the cluster still needs its replicas: keep it running until it exits")
		return nil
	}
	zone := c.Config.Zone
	if zone == "" && c.FindZone != nil {
		var err error
		if zone, err = c.FindZone(ctx); err != nil {
			// The previous zone is still right: a pod is tied to its volume, and a volume cannot
			// change zones.
			zone = v.Zone(c.Identity.Member)
			c.Log.Warn("cannot determine the zone of this pod's node; keeping the previous zone",
				zap.String("zone", zone), zap.Error(err))
		}
	}
	if me := v.Member(c.Identity.Member); me != nil && me.Publishes(c.Config.Name, c.ClientURLs(), zone) {
		return nil
	}
	if err := c.Placement.Publish(ctx, c.Config.Name, c.ClientURLs(), zone); err != nil {
		return err
	}
	if err := c.Placement.Barrier(ctx); err != nil {
		return fmt.Errorf("catch up with it: %w", err)
	}
	return nil
}
