package textutil

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSuggestedKvctlCommandIncludesTenantFlag(t *testing.T) {
	require.Equal(t, "kvctl compaction 7", HostCluster.Command("compaction %d", 7))
	require.Equal(t, "kvctl --tenant a get 'kvctl 100%'", CommandTarget("a").Command("get %s", "'kvctl 100%'"))
}
