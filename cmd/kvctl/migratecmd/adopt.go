package migratecmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/feature/adopt/files"
)

const finishHelp = `Deletes the etcd files that kvd --adopt-etcd has kept in a member's data directory and in its --wal-dir.
They use disk space and contain old values. Afterward, kvctl adopt undo is no longer possible.

Run the command on every member. The member may be running.`

const undoHelp = `Checks etcd's files in the data directory of a stopped member, and puts them back, so that etcd can start.
kvd's data is moved into a subdirectory kvd-undone-ID, which you can delete once etcd works. Run the
command on every member that has fenced its directory.

Once the member has the converted data, the command requires --force. etcd then lacks all writes since the
conversion, including tenants. To keep the writes, restore a snapshot with etcdutl instead.`

const walDirHelp = "the member's --wal-dir; needed only if the data directory or the log was copied or moved"

// NewAdoptCommand returns the command kvctl adopt.
func NewAdoptCommand() *cobra.Command {
	cmd := cli.RejectUnknownSubcommands(&cobra.Command{
		Use:     "adopt <subcommand>",
		Short:   "Finishes or undoes the conversion of an etcd member by kvd --adopt-etcd",
		GroupID: cli.RecoveryGroupID,
	})
	cmd.AddCommand(newFinishCommand(), newUndoCommand())
	return cmd
}

func newFinishCommand() *cobra.Command {
	var walDir string
	cmd := &cobra.Command{
		Use:     "finish DATA_DIR",
		Short:   "Deletes etcd's files from a converted data directory",
		Long:    finishHelp,
		Example: "  kvctl adopt finish /var/lib/etcd",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			done, err := files.Finish(args[0], walDir)
			say := output.LinePrinter(cmd.OutOrStdout())
			switch {
			case err != nil:
				return err
			case done.Changed:
				say("Deleted etcd's files from %s.", args[0])
				for _, path := range done.Left {
					say("Kept %s, which is a mount point or was not created by etcd.", path)
				}
			default:
				say("%s has no files of etcd. Nothing was changed.", args[0])
			}
			for _, dir := range done.Aside {
				say("Kept %s, which has old values from an undone conversion. Delete that directory if you no longer need them.", dir)
			}
			return nil
		},
	}
	cmd.Flags().StringVar(&walDir, "wal-dir", "", walDirHelp)
	return cmd
}

func newUndoCommand() *cobra.Command {
	var walDir string
	var force bool
	cmd := &cobra.Command{
		Use:     "undo DATA_DIR",
		Short:   "Returns the data directory of a stopped member to etcd",
		Long:    undoHelp,
		Example: "  kvctl adopt undo /var/lib/etcd",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			done, err := files.Undo(args[0], walDir, force, func(member, wal string) error {
				return etcddir.Verify(cmd.Context(), etcddir.Paths{Member: member, WAL: wal})
			})
			switch say := output.LinePrinter(cmd.OutOrStdout()); {
			case errors.Is(err, files.ErrConverted):
				return fmt.Errorf("%w. etcd's files lack all writes since the conversion. To keep them, restore a snapshot with etcdutl. "+
					"To lose them, stop all members and run this command with --force on each", err)
			case err != nil:
			case done.Changed:
				say("etcd can start on %s again, with its data from before the conversion. Undo the other members too.", args[0])
				for _, dir := range done.Aside {
					say("Moved kvd's data to %s. Delete that directory once etcd has the data that you need.", dir)
				}
			default:
				say("%s is not fenced, so etcd can start on it.", args[0])
			}
			return err
		},
	}
	cmd.Flags().StringVar(&walDir, "wal-dir", "", walDirHelp)
	cmd.Flags().BoolVar(&force, "force", false, "undo a converted member, and lose all writes since the conversion")
	return cmd
}
