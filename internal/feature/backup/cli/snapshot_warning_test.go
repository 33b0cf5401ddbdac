package cli

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/store/crossshard"
)

func TestSnapshotSavedWithoutQuorumProducesWarning(t *testing.T) {
	require.Empty(t, snapshotWarning("3.7.0"))
	require.Empty(t, snapshotWarning("3.7.0-rc.1"))
	for label, want := range map[string]string{
		"":                                "may lack the latest writes",
		crossshard.OmittedWrites.Label(7): "omits all writes after revision 7,",
		crossshard.PartialTxn.Label(8):    "contains only a part of a transaction after revision 8.",
		crossshard.UncheckedTxns.Label(9): "may contain only a part of a transaction after revision 9,",
	} {
		require.Contains(t, snapshotWarning("3.7.0"+label+"+one-member-without-majority"), want)
	}
}
