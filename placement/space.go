package placement

import (
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// spaceMaxAge limits the age of a measurement on which a copy is based. An older one only serves to
// find that nothing needs to move, which spares a cluster with ample space most measurements.
const spaceMaxAge = 5 * time.Second

// spaceCache holds the last measurement of disk space.
type spaceCache struct {
	sync.Mutex
	last *replication.Space
	// The measurement was made at the time at, and expires after lasts.
	at    time.Time
	lasts time.Duration
	// members are the members that were running at that time, and shards is the number of shards.
	members []uint64
	shards  int
}

// get returns a measurement that covers the running members of v, and the time until it expires.
// With fresh, it also covers the shards of v and is younger than spaceMaxAge.
func (c *spaceCache) get(l *local, v *clusterstate.View, fresh bool) (*replication.Space, time.Duration) {
	var members []uint64
	for _, m := range v.Members {
		if m.Name != "" && l.alive(m.Id) {
			members = append(members, m.Id)
		}
	}
	c.Lock()
	defer c.Unlock()
	if c.last == nil || c.left(v, fresh) <= 0 || !slices.Equal(members, c.members) || fresh && v.Map.Len() != c.shards {
		c.last = l.cfg.Space(l.ctx)
		c.at, c.lasts, c.members, c.shards = time.Now(), v.Capacity(c.last).Lasts(), members, v.Map.Len()
	}
	return c.last, c.left(v, fresh)
}

// left returns the time until the measurement expires. It expires early if it is incomplete, or
// while replicas change.
func (c *spaceCache) left(v *clusterstate.View, fresh bool) time.Duration {
	lasts := c.lasts
	if fresh || len(c.last.Disks) < len(c.members) || slices.ContainsFunc(v.Map.Live(), func(d *kvdpb.Descriptor) bool {
		_, known := c.last.Shards[d.Shard]
		return !known || d.Changing() != nil
	}) {
		lasts = min(lasts, spaceMaxAge)
	}
	return lasts - time.Since(c.at)
}

// Space returns a cached result of Config.Space, or nil if that is nil. The result may be a minute
// old if all members had ample space. With fresh, it is at most a few seconds old.
func (n *Node) Space(fresh bool) *replication.Space {
	if n.cfg.Space == nil {
		return nil
	}
	space, _ := n.scheduler.space.get(n.scheduler.local, n.View(), fresh)
	return space
}
