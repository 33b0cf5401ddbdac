package historycmd

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const undoHelp = `Restores keys to their state at an earlier time: it restores deleted keys, reverts changed keys, and deletes keys that
were created since. As for del, the argument is one key. For several keys, add --prefix, --from-key or a range end.

Keys that are attached to a live lease are skipped and listed, because such a key can be a lock that a client holds.

It shows a plan first and asks for confirmation. Keys that another client changes in the meantime are skipped and listed.
Afterwards it prints the command that reverses the undo.

Up to 4,000 keys and 8 MiB are written atomically. Larger undos are written in parts of 1,000 keys, and Kubernetes objects
one at a time. If an undo is interrupted, kvctl prints the command that finishes it.

If the time is older than the cluster's history, use --from to read it from a continuous backup. kvctl reads the backup
itself, so this machine must be able to reach it.

An argument that begins with a double quote is a Go string literal, such as "/app/\x00". That is how kvctl prints unusual keys.

` + cli.TimeHelp + `

You need permission to read and write all selected keys, and the root role if the time is before the last compaction.
With -w json, the output is an UndoPlan message of kvd's API, followed by UndoProgress messages.`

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
		Use:   "undo <key> [range_end]",
		Short: "Restores keys to their state at an earlier time, after showing a plan",
		Long:  undoHelp,
		Example: `  kvctl undo /users/1 --to 14:05
  kvctl undo /app/ --prefix --to 14:05 --dry-run
  kvctl undo /app/ --prefix --to 14:05
  kvctl undo /registry/ --prefix --to 14:05 --deleted-only --namespace shop
  kvctl undo /app/ --prefix --to "2026-12-01 14:05" --from s3://bucket/store`,
		Args:    cobra.RangeArgs(1, 2),
		GroupID: cli.RecoveryGroupID,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := u.selectKeys(args); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			u.out, u.messages, u.in = cmd.OutOrStdout(), cmd.ErrOrStderr(), cmd.InOrStdin()
			if err := u.check(); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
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
				return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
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
	flags.BoolVar(&u.prefix, "prefix", false, "restore all keys that start with the argument; '' selects all keys")
	flags.BoolVar(&u.fromKey, "from-key", false, "restore all keys that are greater than or equal to the argument")
	flags.BoolVar(&u.exact, "exact", false, "restore only the key that equals the argument, even if only longer keys exist")
	cmd.MarkFlagsMutuallyExclusive("prefix", "from-key", "exact")
	flags.StringVar(&u.to, "to", "", "the time to restore the keys to")
	flags.Int64Var(&u.req.To, "to-rev", 0, "the revision to restore the keys to")
	flags.StringVar(&u.until, "until", "", "keep changes that were made after this time")
	flags.Int64Var(&u.req.Until, "until-rev", 0, "keep changes that were made after this revision")
	flags.StringVar(&u.from, "from", "", "the URL of a continuous backup to read the earlier state from")
	u.backup.Add(flags)
	flags.BoolVar(&u.req.DeletedOnly, "deleted-only", false, "only restore keys that were deleted; do not revert or delete existing keys")
	flags.BoolVar(&u.req.WithoutLease, "without-lease", false, "restore keys whose lease has expired, without a lease, instead of skipping them")
	flags.BoolVar(&u.req.WithLeased, "with-leased", false, "also revert and delete keys that are attached to a live lease; this can free a held lock")
	flags.StringVar(&u.req.Namespace, "namespace", "", "only restore this Kubernetes namespace and its objects")
	flags.BoolVar(&u.req.WrittenByUndo, "written-by-undo", false, "only touch keys that an undo changed last; used to reverse an undo")
	flags.StringVar(&u.all, "all", "", "write the complete plan to this file, one key per line")
	flags.BoolVar(&u.dryRun, "dry-run", false, "show the plan, and change nothing")
	flags.BoolVar(&u.yes, "yes", false, "do not ask for confirmation")
	return u, cmd
}

// selectKeys stores the keys that the arguments select in u.req.
func (u *undoRun) selectKeys(args []string) error {
	key, err := cli.ParsePrefix(args)
	switch {
	case err != nil:
		return err
	case len(args) > 1 && (u.prefix || u.fromKey || u.exact):
		return errors.New("a range end cannot be combined with --prefix, --from-key or --exact")
	case u.prefix, u.fromKey && len(key) == 0:
		u.req.Prefix = key
	case len(key) == 0:
		return errors.New("the key is empty: to undo all keys, add --prefix")
	case u.fromKey:
		u.req.RangeStart, u.req.RangeEnd = key, []byte{0}
	case len(args) > 1:
		u.req.RangeStart = key
		u.req.RangeEnd, err = cli.ParseKey(args[1], false)
	default:
		u.req.Key = key
	}
	return err
}

// check validates the flags before connecting.
func (u *undoRun) check() error {
	for _, text := range []string{u.to, u.until} {
		if text == "" {
			continue
		}
		if _, err := cli.ParseTimeCandidates(text, u.now()); err != nil {
			return err
		}
	}
	switch {
	case u.to == "" && u.req.To == 0:
		return errors.New("--to is missing: give the time to restore the keys to, such as 14:05")
	case u.to != "" && u.req.To != 0 || u.until != "" && u.req.Until != 0:
		return errors.New("a time and a revision cannot be combined for the same point: give one")
	case u.req.To < 0:
		return fmt.Errorf("--to-rev %d is not a valid revision", u.req.To)
	case u.from == "" && (u.backup.Timeline != "" || len(u.backup.Identities) > 0):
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
