package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStandbyLagIsAgeOfNewestReplicatedRevision(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	m := &lagMeter{current: at(0)}
	for second := range int64(2 * maxSamples) {
		m.sample(100*(second+1), at(second+1))
	}
	require.Len(t, m.samples, maxSamples)
	m.reach(99)
	require.Equal(t, at(0), m.current)
	m.reach(350)
	require.Equal(t, at(3), m.current)
	m.reach(350)
	require.Equal(t, at(3), m.current, "without a new sample, the source may have moved on")
}
