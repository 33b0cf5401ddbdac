package watch

import "time"

const (
	// denseRevisions is how many consecutive revisions must be complete before a member without all
	// replicas expects the next one. At most one wait in that many revisions is therefore in vain.
	denseRevisions = 256
	// maxFeedWait limits a wait, because the measured duration of queries may be outdated.
	maxFeedWait = 500 * time.Millisecond
)

// feedWait is a live group's deadline for reaching a revision without querying the shard owners.
type feedWait struct {
	rev      int64
	deadline time.Time
}

// awaitFeedsLocked decides whether a group waits for a missing revision or queries the owners, on a
// member that lacks some replicas. want is the revision that the group must reach. The decision
// affects only cost and latency, never which events are delivered.
//
// The member has feeds only for watched shards, so it never receives a revision of any other remote
// shard. Feeds for all shards would make its cost grow with the cluster. The group instead waits
// only if the member has recently received every revision.
//
// A query waits for the same writes as the group, so its duration shows how late a revision can be
// with the current network, disks and load. The group waits twice that long. The deadline is for
// want and not for each missing revision, or a slow feed of other keys could delay the group
// without limit.
func (g *group) awaitFeedsLocked(missing, want int64) revisionState {
	w := &g.mu.feedWait
	if w.rev < missing {
		timeout := min(2*time.Duration(g.hub.resolve.roundTime.Load()), maxFeedWait)
		*w = feedWait{rev: want, deadline: time.Now().Add(timeout)}
	}
	return g.hub.revisions.awaitUntil(missing, g.task, w.deadline)
}
