package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestStandbyLagIsAgeOfNewestReplicatedRevision(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	m := &LagMeter{Current: LagSample{At: at(0)}}
	for second := range int64(2 * maxSamples) {
		m.Sample(100*(second+1), at(second+1))
	}
	require.Len(t, m.samples, maxSamples)
	m.Reach(99)
	require.Equal(t, at(0), m.Current.At)
	m.Reach(350)
	require.Equal(t, at(3), m.Current.At)
	m.Reach(350)
	require.Equal(t, at(3), m.Current.At, "without a new sample, the source may have moved on")
}
