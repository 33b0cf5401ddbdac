package historycmd

import (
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
	w := &undoWriter{
		undoRun:   &undoRun{cluster: cli.SelectedCluster(undo)},
		confirmed: &kvdpb.UndoRequest{Prefix: []byte("/app/")}, total: &kvdpb.UndoProgress{First: 5, Last: 5, Written: 1},
	}
	require.Equal(t, "kvctl --tenant a undo /app/ --prefix --to-rev 4 --until-rev 5", w.reversal(true))
}
