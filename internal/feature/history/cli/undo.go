package cli

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/parse"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const undoHelp = `Restores all keys with a prefix to their state at an earlier time: it restores deleted keys, reverts changed keys, and
deletes keys that were created since. Use '' for all keys. The prefix /users/1 also matches /users/10: for one key, add
--exact.

It shows a plan first and asks for confirmation. Keys that another client changes in the meantime are skipped and listed.
Afterwards it prints the command that reverses the undo.

Up to 4,000 keys and 8 MiB are written atomically. Larger undos are written in parts of 1,000 keys, and Kubernetes objects
one at a time. If an undo is interrupted, kvctl prints the command that finishes it.

If the time is older than the cluster's history, use --from to read it from a continuous backup. kvctl reads the backup
itself, so this machine must be able to reach it.

An argument that begins with a double quote is a Go string literal, such as "/app/\x00". That is how kvctl prints unusual keys.

` + parse.TimeHelp + `

You need permission to read and write all keys with the prefix. With -w json, the output is an UndoPlan message of kvd's
API, followed by UndoProgress messages.`

// NewUndoCommand returns `kvctl undo`.
func NewUndoCommand(global *command.GlobalFlags) *cobra.Command {
	_, cmd := undoCommand(func(cmd *cobra.Command) (grpc.ClientConnInterface, io.Closer, error) {
		client, err := cli.Connect(cmd, global)
		if err != nil {
			return nil, nil, err
		}
		return client.ActiveConnection(), client, nil
	}, func() string { return global.OutputFormat })
	return cmd
}

// undoCommand builds `kvctl undo`. connect and format are parameters so that tests can replace
// them.
func undoCommand(connect func(*cobra.Command) (grpc.ClientConnInterface, io.Closer, error), format func() string) (*undoRun, *cobra.Command) {
	u := &undoRun{req: &kvdpb.UndoRequest{}, now: time.Now}
	cmd := &cobra.Command{
		Use:   "undo <prefix>",
		Short: "Restores keys to their state at an earlier time, after showing a plan",
		Long:  undoHelp,
		Example: `  kvctl undo /users/1 --exact --to 14:05
  kvctl undo /app/ --to 14:05 --dry-run
  kvctl undo /app/ --to 14:05
  kvctl undo /registry/ --to 14:05 --deleted-only --namespace shop
  kvctl undo /app/ --to "2026-12-01 14:05" --from s3://bucket/store`,
		Args:    cobra.ExactArgs(1),
		GroupID: cli.RecoveryGroupID,
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if u.req.Prefix, err = parse.Prefix(args); err != nil {
				return err
			}
			u.out, u.messages, u.in = cmd.OutOrStdout(), cmd.ErrOrStderr(), cmd.InOrStdin()
			if err := u.check(); err != nil {
				return exitcode.Wrap(cobrautl.ExitBadArgs, err)
			}
			conn, closer, err := connect(cmd)
			if err != nil {
				return err
			}
			defer closer.Close()
			u.client, u.history = kvdpb.NewUndoClient(conn), kvdpb.NewHistoryClient(conn)
			u.cluster, u.inContext = cli.SelectedCluster(cmd), cli.InContext(cmd)
			switch format() {
			case "simple", "table":
			case "json":
				u.asJSON = true
			default:
				return exitcode.Wrap(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
			}
			if u.from == "" {
				return u.run(cmd.Context())
			}
			ctx, stop := cli.UntilInterrupted(cmd)
			defer stop()
			return u.runFromBackup(ctx, conn)
		},
	}
	flags := cmd.Flags()
	flags.BoolVar(&u.exact, "exact", false, "restore only the key that equals the argument, not all keys that start with it")
	flags.StringVar(&u.to, "to", "", "the time to restore the keys to")
	flags.Int64Var(&u.req.To, "to-rev", 0, "the revision to restore the keys to")
	flags.StringVar(&u.until, "until", "", "keep changes that were made after this time")
	flags.Int64Var(&u.req.Until, "until-rev", 0, "keep changes that were made after this revision")
	flags.StringVar(&u.from, "from", "", "the URL of a continuous backup to read the earlier state from")
	u.backup.Add(flags)
	flags.BoolVar(&u.req.DeletedOnly, "deleted-only", false, "only restore keys that were deleted; do not revert or delete existing keys")
	flags.BoolVar(&u.req.WithoutLease, "without-lease", false, "restore keys whose lease has expired, without a lease, instead of skipping them")
	flags.StringVar(&u.req.Namespace, "namespace", "", "only restore this Kubernetes namespace and its objects")
	flags.BoolVar(&u.req.WrittenByUndo, "written-by-undo", false, "only touch keys that an undo changed last; used to reverse an undo")
	flags.StringVar(&u.all, "all", "", "write the complete plan to this file, one key per line")
	flags.BoolVar(&u.dryRun, "dry-run", false, "show the plan, and change nothing")
	flags.BoolVar(&u.yes, "yes", false, "do not ask for confirmation")
	return u, cmd
}

// check validates the flags before connecting.
func (u *undoRun) check() error {
	for _, text := range []string{u.to, u.until} {
		if text == "" {
			continue
		}
		if _, err := parse.TimeCandidates(text, u.now()); err != nil {
			return err
		}
	}
	switch {
	case u.exact && len(u.req.Prefix) == 0:
		return errors.New("--exact needs a key, and the argument is empty")
	case u.to == "" && u.req.To == 0:
		return errors.New("--to is missing: give the time to restore the keys to, such as 14:05")
	case u.to != "" && u.req.To != 0 || u.until != "" && u.req.Until != 0:
		return errors.New("a time and a revision cannot be combined for the same point: give one")
	case u.req.To < 0:
		return fmt.Errorf("--to-rev %d is not a valid revision", u.req.To)
	case u.from == "" && (u.backup.Line != "" || len(u.backup.Identities) > 0):
		return errors.New("--timeline and --identity need --from")
	case u.req.Until < 0 || u.from == "" && u.req.Until > 0 && u.req.Until < u.req.To:
		return fmt.Errorf("--until-rev %d is before --to-rev %d", u.req.Until, u.req.To)
	case u.dryRun && u.yes:
		return errors.New("--dry-run and --yes cannot be combined")
	case !u.dryRun && !u.yes && !u.asks():
		return errors.New("cannot ask for confirmation without a terminal: use --yes to proceed, or --dry-run to see the plan")
	}
	return nil
}
