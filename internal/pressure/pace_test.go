package pressure

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRestKeepsWorkWithinItsShare(t *testing.T) {
	p := Pace{Idle: 0.5, Busy: 0.125, MinRest: time.Millisecond, MaxRest: time.Minute}
	require.Equal(t, time.Second, p.rest(time.Second, false))
	require.Equal(t, 7*time.Second, p.rest(time.Second, true))
	require.Equal(t, time.Millisecond, p.rest(0, true))
	require.Equal(t, time.Minute, p.rest(time.Hour, true))
}

func TestWaitEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()
		p := Pace{Idle: 0.25}
		require.True(t, p.Wait(ctx, time.Second))
		require.False(t, p.Wait(ctx, time.Second))
	})
}
