package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestConsoleDoesWhatItsDialogsSay tests forms and previewed commands, also while another client
// writes or a response is lost.
func TestConsoleDoesWhatItsDialogsSay(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, cluster.Options{TenantPorts: 1, Args: []string{"--unsafe-no-fsync"}})
	client, ctx := testcluster.Client(t, c), testcluster.Context(t)
	for i := range 999 { // the console prints revisions from 1,000 on with a comma
		_, err := client.Put(ctx, []string{"counted/key", "counted/other"}[i%2], "old")
		require.NoError(t, err)
	}
	browse(t, "editing.ts", c)
}

// TestConsoleDialogsSurviveChangesAroundThem changes the address, the key and the authentication
// while a dialog is open.
func TestConsoleDialogsSurviveChangesAroundThem(t *testing.T) {
	t.Parallel()
	browse(t, "dialogs.ts", testcluster.Start(t, cluster.Options{Args: []string{"--unsafe-no-fsync", "--bcrypt-cost=4"}}))
}

// TestConsoleReportsFaultsWithinSeconds freezes and kills members, and moves the backup's directory
// away.
func TestConsoleReportsFaultsWithinSeconds(t *testing.T) {
	t.Parallel()       // it mostly waits
	dir := t.TempDir() // removed after the members have stopped
	browse(t, "faults.ts", start(t, nil, "--unsafe-no-fsync"), "KVD_TEST_BACKUP="+dir)
}
