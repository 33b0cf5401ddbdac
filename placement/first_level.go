package placement

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/version"
)

const (
	// firstLevelTimeout is the longest time that AwaitFirstLevel waits.
	firstLevelTimeout = 5 * time.Second
	// slowMemberTimeout is how long AwaitFirstLevel waits for a member that does not respond yet.
	slowMemberTimeout = time.Second
	firstLevelPoll    = 50 * time.Millisecond
)

// AwaitFirstLevel waits until a new cluster has risen above compatibility level 0. At level 0 the
// cluster rejects backups, rate limits and tenants. A member calls AwaitFirstLevel before it serves
// clients, so that the first requests to a healthy cluster succeed. It returns early if something
// prevents the rise, for example a member of an older release or a member that has stopped. It
// always returns within a few seconds.
func (n *Node) AwaitFirstLevel(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, firstLevelTimeout)
	defer cancel()
	risen := func(v *clusterstate.View) bool { return v.Level() > version.Level0 }
	for began := time.Now(); ctx.Err() == nil && n.aboutToRise(ctx, time.Since(began) < slowMemberTimeout); {
		poll, cancel := context.WithTimeout(ctx, firstLevelPoll)
		_ = n.await(poll, risen) // ignore the timeout, because the loop condition checks the level again
		cancel()
	}
}

// aboutToRise reports whether the cluster is at compatibility level 0 and is expected to rise above
// it soon. A member that is disconnected or blocks the rise normally makes the result false. If
// assumeStarting is true, aboutToRise instead assumes that such a member is still starting. An
// initial member that has never joined does not block the rise.
func (n *Node) aboutToRise(ctx context.Context, assumeStarting bool) bool {
	v := n.View()
	if v.Level() > version.Level0 || n.cfg.RaiseTo == version.Level0 || !clusterstate.RaisesLevel(v.Settings) {
		return false
	}
	for _, m := range v.Members {
		if m.Id != n.cfg.Member && n.cfg.Alive != nil && !n.cfg.Alive(m.Id) && !n.neverJoined(v, m) {
			return assumeStarting
		}
	}
	l := n.raiser.levels(ctx, v)
	return l.Next > l.Level || assumeStarting
}
