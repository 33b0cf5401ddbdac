package migratecmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/timeutil"
)

const verifyHelp = `Compares the standby with its source: first all keys, range by range at a revision that both
clusters have, then leases, users and roles.

The command repeats until you stop it or it finds a difference. It is active only 20% of the time,
to limit the impact on clients. With --once, it runs one comparison at full speed. kvctl migrate
status shows the latest result.`

func newMigrateVerifyCommand(global *command.GlobalFlags) *cobra.Command {
	var m *move
	once, share := false, 0.2
	cmd := &cobra.Command{
		Use:   "verify",
		Short: "Compares a standby with its source",
		Long:  verifyHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if share <= 0 || share > 1 {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--share is %v: it must be greater than 0 and at most 1", share))
			}
			if once && !cmd.Flags().Changed("share") {
				share = 1
			}
			if err := m.connectStandby(cmd); err != nil {
				return err
			}
			defer m.close()
			reporter := newMoveReporter(cmd, global)
			for {
				if err := m.verify(cmd.Context(), share, reporter); err != nil || once {
					return m.advise(err)
				}
				reporter.tracker.Phase("Waiting for the next comparison")
				if !timeutil.Sleep(cmd.Context(), verifyPause) {
					return cmd.Context().Err()
				}
			}
		},
	}
	m = newMove(cmd, global)
	cmd.Flags().BoolVar(&once, "once", false, "run one comparison at full speed, then exit")
	cmd.Flags().Float64Var(&share, "share", share, "fraction of the time to spend comparing")
	return cmd
}

// verifyPause is the pause between two full comparisons.
const verifyPause = 10 * time.Second

// verify compares both clusters once, and records the result on the standby.
func (m *move) verify(ctx context.Context, share float64, reporter *moveReporter) error {
	from := migrateclient.OpenSource(m.source, m.now, reporter.trouble)
	done, err := migrateclient.Verify(ctx, from, m.to, share, reporter.compared)
	result := comparedJSON{Keys: done.Keys, First: done.First, Last: done.Last}
	switch {
	case err == nil:
		rest := "Leases, users and roles also match."
		if keepsOwnUsers(ctx, m.global.CommandTimeOut, m.source, m.to) {
			rest = "Leases also match. The standby has its own users and roles, which were not compared."
		}
		reporter.say("All %d keys are the same at revisions %d to %d. %s", done.Keys, done.First, done.Last, rest)
	case migrateclient.Diverged(err):
		result.Difference = err.Error()
	default:
		return err
	}
	reporter.write(result)
	return err
}

// compared updates the progress while the standby's keys are compared with the source's.
func (t *moveReporter) compared(c migrateclient.Compared) {
	t.tracker.Count("Comparing keys", c.Keys, c.Total)
}
