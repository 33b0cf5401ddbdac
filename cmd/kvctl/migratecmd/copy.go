package migratecmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/feature/migrate/replay"
)

const copyHelp = `Copies all keys with a prefix, and their leases, from another live etcd or kvd cluster to the
cluster at --endpoints. It then replicates changes until you stop it.

Each change is applied exactly once and in order, even after failures. Progress is stored in the
destination, so you can run the same command again from any machine to resume.

The destination prefix must be empty before the first run. The copied keys get new revisions and
versions in the destination.`

func newMigrateCopyCommand(global *command.GlobalFlags) *cobra.Command {
	from := otherSide{flag: "from"}
	var settings replay.CopyConfig
	cmd := &cobra.Command{
		Use:   "copy --from <URLs> --prefix <prefix> [--to-prefix <prefix>]",
		Short: "Copies a prefix from another live cluster and keeps it in sync",
		Long:  copyHelp,
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cmd.SilenceUsage = true
			if !cmd.Flags().Changed("prefix") {
				return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New(`--prefix is missing; --prefix "" copies all keys`))
			}
			if !cmd.Flags().Changed("to-prefix") {
				settings.ToPrefix = settings.Prefix
			}
			var err error
			if settings.From, err = from.connect(cmd, global); err != nil {
				return err
			}
			defer settings.From.Close()
			if settings.To, err = cli.Connect(cmd, global); err != nil {
				return err
			}
			defer settings.To.Close()
			reporter := &copyReporter{moveReporter: newMoveReporter(cmd, global)}
			settings.OnProgress = reporter.tell
			settings.OnTrouble = reporter.trouble
			err = replay.CopyPrefix(cmd.Context(), settings)
			reporter.end(err == nil)
			return err
		},
	}
	from.addFlags(cmd, "the source cluster")
	flags := cmd.Flags()
	flags.StringVar(&settings.Prefix, "prefix", "", "prefix of the keys to copy")
	flags.StringVar(&settings.ToPrefix, "to-prefix", "", "prefix that replaces --prefix in the destination (default: the same prefix)")
	flags.BoolVar(&settings.Once, "once", false, "exit after catching up with the source's state at the start of the command")
	flags.BoolVar(&settings.Finish, "finish", false,
		"like --once, but also delete the saved progress, so that the next copy starts from scratch")
	return cmd
}

// copyReporter prints the progress of `migrate copy`.
type copyReporter struct {
	*moveReporter
	last   replay.CopyProgress
	copied bool
}

func (t *copyReporter) tell(p replay.CopyProgress) {
	t.last = p
	if p.Copying {
		t.tracker.Count("Copying keys", p.Done, p.Keys)
	} else {
		t.tracker.Phase(fmt.Sprintf("Revision %d of %d, %d changes written", p.Reached, p.Current, p.Changes))
	}
	if !p.Copying && !t.copied {
		t.copied = true
		t.say("Copied all keys as of revision %d. Now replicating changes.", p.Reached)
	}
	t.writeProgress(p, false)
}

func (t *copyReporter) end(done bool) {
	if t.copied {
		t.write(t.last)
	}
	if done {
		t.say("Copied everything up to revision %d of the source.", t.last.Reached)
	}
}
