package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

func TestTinyQuotaAndTrafficLimitCauseWarnings(t *testing.T) {
	var out strings.Builder
	cmd := &cobra.Command{}
	cmd.SetErr(&out)
	warnIfUnitIsMissing(cmd, "", 0, 0)
	warnIfUnitIsMissing(cmd, "", 1<<30, 1<<10)
	require.Empty(t, out.String())
	warnIfUnitIsMissing(cmd, " of tenant a", 2, 10)
	require.Contains(t, out.String(), "the quota of tenant a is only 2 bytes.")
	require.Contains(t, out.String(), "the traffic limit of tenant a is only 10 bytes per second.")
}
