package operations

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBalancerKeepsOnlyItsMostRecentDecisions(t *testing.T) {
	o := &Operations{balancer: &Balancer{}}
	require.Empty(t, o.Decisions())
	for i := range maxDecisions + 5 {
		o.balancer.recent.note(time.Now().Add(-time.Minute), fmt.Sprint(i), "and")
	}
	told := o.Decisions()
	require.Len(t, told, maxDecisions)
	require.Equal(t, "and", told[0].What)
	require.Equal(t, fmt.Sprint(maxDecisions+4), told[1].What)
	require.EqualValues(t, 60, told[1].SecondsAgo)
}
