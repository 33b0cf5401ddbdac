package quiesce

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestHostIsOverloadedOnlyIfTicksAreDelayedAndManyReplicasAreActive(t *testing.T) {
	const tick = 200 * time.Millisecond
	var o Overload
	round := func(now uint64, takes time.Duration, active int) bool {
		at := time.Duration(now) * tick
		o.Ticked(1<<1, at)
		o.Stepped(0, at+time.Millisecond, tick) // another worker's round is irrelevant
		o.Ticked(1<<1, at+takes-time.Millisecond)
		o.Stepped(1, at+takes, tick)
		o.Update(now, election, active)
		return o.Overloaded()
	}
	require.False(t, round(1, tick/10, 2000), "the worker keeps up")
	require.False(t, round(2, tick, minActive-1), "ticks are not the cause")
	require.False(t, round(3, tick/10, 2000))
	require.True(t, round(4, tick/2, minActive))
	require.True(t, round(3+quietElections*election, tick/10, 0))
	require.False(t, round(4+quietElections*election, tick/10, 2000))
}
