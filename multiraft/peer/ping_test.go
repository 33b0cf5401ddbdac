package peer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Several pings are sent within DeadAfter, whatever the heartbeat interval.
func TestPingIntervalIsDerivedFromHeartbeatAndDeadAfter(t *testing.T) {
	for _, c := range []struct{ heartbeat, deadAfter, every time.Duration }{
		{100 * time.Millisecond, 3 * time.Second, 500 * time.Millisecond},
		{10 * time.Millisecond, 3 * time.Second, 500 * time.Millisecond},
		{time.Second, 5 * time.Second, 500 * time.Millisecond},
		{10 * time.Millisecond, 600 * time.Millisecond, 100 * time.Millisecond},
		{50 * time.Millisecond, 200 * time.Millisecond, 50 * time.Millisecond},
	} {
		cfg := Config{Heartbeat: c.heartbeat, DeadAfter: c.deadAfter}
		require.Equal(t, c.every, cfg.pingEvery())
	}
}
