package shard

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRequestRatesAreComputedBetweenSamples(t *testing.T) {
	var x traffic
	begin := time.Now()
	x.reads.Add(5)
	x.measure(begin)
	require.Nil(t, x.rates.Load(), "one count is no rate")
	x.reads.Add(30)
	x.writes.Add(10)
	x.measure(begin.Add(minRateInterval / 2))
	require.Nil(t, x.rates.Load(), "too short to tell")
	x.measure(begin.Add(2 * time.Second))
	require.InDelta(t, 15, x.rates.Load().Reads, 0.001)
	require.InDelta(t, 5, x.rates.Load().Writes, 0.001)
	x.measure(begin.Add(4 * time.Second))
	require.Zero(t, x.rates.Load().Reads)
	require.Zero(t, x.rates.Load().Writes)
}
