package historycmd

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const undoHelp = `Restores keys to their state at an earlier time: it restores deleted keys, reverts changed keys, and deletes keys that
were created since. As for del, the argument is one key. For several keys, add --prefix, --from-key or a range end.

Without --to, it undoes the deletion of one key, or of the Kubernetes namespace in --namespace, and finds the time itself.
It also cancels a deletion that Kubernetes has not finished.

Keys that are attached to a live lease are skipped and listed, because such a key can be a lock that a client holds.

It shows a plan first and asks for confirmation. Keys that another client changes in the meantime are skipped and listed.
Afterwards it prints the command that reverses the undo.

Up to 4,000 keys and 8 MiB are written atomically. Larger undos are written in parts of 1,000 keys, and Kubernetes objects
one at a time. If an undo is interrupted, kvctl prints the command that finishes it.

If the time is older than the cluster's history, use --from to read it from a continuous backup. kvctl reads the backup
itself, so this machine must be able to reach it.

The endpoints may be those of an etcd. Then --from names a kvd standby of that etcd, or the standby's backup, and a
transaction has up to 128 keys.

An argument that begins with a double quote is a Go string literal, such as "/app/\x00". That is how kvctl prints unusual keys.

` + cli.TimeHelp + `

You need permission to read and write all selected keys, and the root role if the time is before the last compaction.
With -w json, the output is an UndoPlan message of kvd's API, followed by UndoProgress messages.`

// NewUndoCommand returns `kvctl undo`.
func NewUndoCommand(global *command.GlobalFlags) *cobra.Command {
	_, cmd := undoCommand(global, func(cmd *cobra.Command) (grpc.ClientConnInterface, *clientv3.Client, error) {
		client, err := cli.Connect(cmd, global)
		if err != nil {
			return nil, nil, err
		}
		return client.ActiveConnection(), client, nil
	})
	return cmd
}

// undoCommand builds `kvctl undo`. connect is a parameter so that tests can replace it.
func undoCommand(global *command.GlobalFlags, connect func(*cobra.Command) (grpc.ClientConnInterface, *clientv3.Client, error)) (*undoRun, *cobra.Command) {
	u := &undoRun{req: &kvdpb.UndoRequest{}, now: time.Now, settleTime: settleTime}
	cmd := &cobra.Command{
		Use:   "undo <key> [range_end]",
		Short: "Restores keys to their state at an earlier time, after showing a plan",
		Long:  undoHelp,
		Example: `  kvctl undo /users/1 --to 14:05
  kvctl undo /app/ --prefix --to 14:05 --dry-run
  kvctl undo /app/ --prefix --to 14:05
  kvctl undo --namespace shop
  kvctl undo --namespace shop --endpoints http://etcd:2379 --from http://standby:2379
  kvctl undo /app/ --prefix --to "2026-12-01 14:05" --from s3://bucket/store`,
		Args:    cobra.MaximumNArgs(2),
		GroupID: cli.RecoveryGroupID,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := u.selectKeys(args); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			u.out, u.messages, u.in = cmd.OutOrStdout(), cmd.ErrOrStderr(), cmd.InOrStdin()
			if err := u.check(); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			conn, client, err := connect(cmd)
			if err != nil {
				return err
			}
			defer client.Close()
			u.client, u.history = serverUndo{kvdpb.NewUndoClient(conn)}, kvdpb.NewHistoryClient(conn)
			u.cluster, u.inContext = cli.SelectedCluster(cmd), cli.InContext(cmd)
			switch global.OutputFormat {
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
			if endpoints := standbyEndpoints(u.from); endpoints != nil {
				standby, err := u.standby.Connect(cmd, global, endpoints)
				if err != nil {
					return err
				}
				defer standby.Close()
				return u.runFromStandby(ctx, client, standby)
			}
			return u.runFromBackup(ctx, client)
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
	flags.StringVar(&u.from, "from", "", "the URL of a continuous backup, or the client URLs of a standby, to read the earlier state from")
	u.standby.Add(cmd)
	u.backup.Add(flags)
	flags.BoolVar(&u.req.DeletedOnly, "deleted-only", false, "only restore deleted keys, and Kubernetes objects that are being deleted or lost their pods")
	flags.BoolVar(&u.req.WithoutLease, "without-lease", false, "restore keys whose lease has expired, without a lease, instead of skipping them")
	flags.BoolVar(&u.req.WithLeased, "with-leased", false, "also revert and delete keys that are attached to a live lease; this can free a held lock")
	flags.StringVar(&u.req.Namespace, "namespace", "", "only restore this Kubernetes namespace and its objects")
	flags.BoolVar(&u.req.WrittenByUndo, "written-by-undo", false, "only touch keys that an undo changed last; used to reverse an undo")
	flags.Int64Var(&u.reverses, "reverses", 0, "only touch keys that an undo to this revision restored; used to reverse an undo in etcd")
	flags.StringVar(&u.all, "all", "", "write the complete plan to this file, one key per line")
	flags.BoolVar(&u.dryRun, "dry-run", false, "show the plan, and change nothing")
	flags.BoolVar(&u.yes, "yes", false, "do not ask for confirmation")
	return u, cmd
}

// selectKeys stores the keys that the arguments select in u.req.
func (u *undoRun) selectKeys(args []string) error {
	if len(args) == 0 && u.req.Namespace != "" {
		args = []string{history.DefaultRegistry}
	}
	key, err := cli.ParsePrefix(args)
	// No Kubernetes object has a key that ends with a slash.
	isDirectory := u.req.Namespace != "" && len(args) == 1 && !u.fromKey && !u.exact && strings.HasSuffix(string(key), "/")
	switch {
	case err != nil:
		return err
	case len(args) == 0:
		return errors.New("the key is missing: give a key, a prefix with --prefix, or a Kubernetes namespace with --namespace")
	case len(args) > 1 && (u.prefix || u.fromKey || u.exact):
		return errors.New("a range end cannot be combined with --prefix, --from-key or --exact")
	case u.prefix, isDirectory, u.fromKey && len(key) == 0:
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
	if err := config.CheckEndpoints(standbyEndpoints(u.from)); err != nil {
		return fmt.Errorf("--from: %w", err)
	}
	switch {
	case u.searches() && (u.until != "" || u.req.Until != 0 || u.reverses != 0 || len(u.req.Key) == 0 && u.req.Namespace == ""):
		return errors.New("--to is missing: give the time to restore the keys to, such as 14:05")
	case u.to != "" && u.req.To != 0 || u.until != "" && u.req.Until != 0:
		return errors.New("a time and a revision cannot be combined for the same point: give one")
	case u.req.To < 0:
		return fmt.Errorf("--to-rev %d is not a valid revision", u.req.To)
	case u.from == "" && (u.backup.Timeline != "" || len(u.backup.Identities) > 0):
		return errors.New("--timeline and --identity need --from")
	case standbyEndpoints(u.from) == nil && u.standby.String() != "":
		return errors.New("--standby-user, --standby-cacert, --standby-cert and --standby-key need the client URLs of a standby in --from")
	case u.reverses != 0 && (u.from == "" || u.reverses < 0 || u.reverses > u.req.To):
		return errors.New("--reverses needs --from and a later --to-rev: use the command that the undo has printed")
	case u.req.Until < 0 || u.from == "" && u.req.Until > 0 && u.req.Until < u.req.To:
		return fmt.Errorf("--until-rev %d is before --to-rev %d", u.req.Until, u.req.To)
	case u.dryRun && u.yes:
		return errors.New("--dry-run and --yes cannot be combined")
	case !u.dryRun && !u.yes && !u.asks():
		return errors.New("cannot ask for confirmation without a terminal: use --yes to proceed, or --dry-run to see the plan")
	}
	return nil
}
