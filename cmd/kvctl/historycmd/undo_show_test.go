package historycmd

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestUndoIncludesTenantFlagInSuggestedRevertCommand(t *testing.T) {
	undo, _, err := clitest.NewRoot(NewUndoCommand).Find([]string{"undo"})
	require.NoError(t, err)
	require.NoError(t, undo.ParseFlags([]string{"--tenant=a"}))
	var out strings.Builder
	written := &kvdpb.UndoProgress{First: 5, Last: 5, Written: 1}
	require.NoError(t, showWritten(&out, cli.SelectedCluster(undo), &kvdpb.UndoRequest{Prefix: []byte("/app/")}, written, 0))
	require.Contains(t, out.String(), "kvctl --tenant a undo /app/ --prefix --to-rev 4 --until-rev 5")
}
