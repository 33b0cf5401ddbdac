package watch

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTrialFailsUntilTheEventsHaveArrived(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "")
	value := "v"
	c.write(map[string]*string{"a": &value})
	c.mu.Lock()
	applied := c.mu.world.resolved(1)
	c.mu.Unlock()
	ahead := applied
	ahead.Applied++

	for source, h := range map[string]*Hub{"a local replica": c.hub, "a feed": c.far} {
		require.Eventually(t, func() bool { return h.topology.Load().covering(applied.Span)[0].source.shard == 1 }, time.Minute, time.Millisecond)
		_, err := h.TryFeed(t.Context(), applied)
		require.NoError(t, err, source)

		short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		_, err = h.TryFeed(short, ahead)
		cancel()
		require.Error(t, err, source)
	}
}
