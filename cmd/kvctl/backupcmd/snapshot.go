package backupcmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/olekukonko/tablewriter"
	"github.com/olekukonko/tablewriter/tw"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// NewSnapshotCommand extends etcdctl's snapshot command with kvctl's own save, and with the status
// and restore subcommands that etcdutl has.
func NewSnapshotCommand(global *command.GlobalFlags) *cobra.Command {
	snapshot := command.NewSnapshotCommand()
	snapshot.GroupID = cli.RecoveryGroupID
	for _, cmd := range snapshot.Commands() {
		if cmd.Name() == "save" {
			save(cmd, global)
		}
	}
	snapshot.AddCommand(newSnapshotStatusCommand(global), newSnapshotRestoreCommand())
	return snapshot
}

func newSnapshotStatusCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "status <filename>",
		Short: "Shows the hash, revision, key count and size of a snapshot file",
		Long: `Reads a whole kvd or etcd snapshot file and shows its hash, revision, total keys, total size and
storage version. The output formats (-w) are simple, table, json and fields.`,
		Args: exactlyOneFile,
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			r, err := etcdfile.Open(args[0])
			if err != nil {
				return err
			}
			defer func() { _ = r.Close() }() // the file was only read
			s, err := r.Status(cmd.Context())
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			return showStatus(cmd, global.OutputFormat, s)
		},
	}
}

func exactlyOneFile(cmd *cobra.Command, args []string) error {
	if len(args) != 1 {
		return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("snapshot %s requires exactly one argument", cmd.Name()))
	}
	return nil
}

// showStatus prints a snapshot's status in etcdutl's format.
func showStatus(cmd *cobra.Command, format string, s etcdfile.Status) error {
	out := cmd.OutOrStdout()
	size := humanize.Bytes(uint64(s.TotalSize))
	var err error
	switch format {
	case "simple":
		_, err = fmt.Fprintf(out, "%x, %d, %d, %s, %s\n", s.Hash, s.Revision, s.TotalKey, size, s.Version)
	case "table":
		t := tablewriter.NewTable(out, tablewriter.WithRowAlignment(tw.AlignRight))
		t.Header("hash", "revision", "total keys", "total size", "version")
		if err = t.Append(fmt.Sprintf("%x", s.Hash), fmt.Sprint(s.Revision), fmt.Sprint(s.TotalKey), size, s.Version); err == nil {
			err = t.Render()
		}
	case "json":
		err = json.NewEncoder(out).Encode(s)
	case "fields":
		_, err = fmt.Fprintf(out, "\"Hash\" : %d\n\"Revision\" : %d\n\"Keys\" : %d\n\"Size\" : %d\n\"Version\" : %q\n",
			s.Hash, s.Revision, s.TotalKey, s.TotalSize, s.Version)
	default:
		return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format"))
	}
	return err
}

func newSnapshotRestoreCommand() *cobra.Command {
	var cfg backup.RestoreConfig
	var peers string
	restore := &cobra.Command{
		Use:   "restore <filename> --data-dir {output dir} [options]",
		Short: "Restores a member's data directory from a snapshot file",
		Long: `Restores one member's data directory from a kvd or etcd snapshot file. To restore a cluster:

  1. Run this command for each member, with the same file and the same --initial-cluster,
     --initial-cluster-token, --bump-revision and --shard-bytes.
  2. Start each member with --data-dir and its URLs.

The new cluster has the snapshot's keys, leases, users and roles, and new cluster and member IDs.
Leases restart with their full TTL.

The revision is raised to 13 or more digits, and all earlier revisions are compacted. This forces
clients with watches to list their keys again. --bump-revision 0 keeps the revision and the history,
which is safe only if no client has seen a later revision than the snapshot's.

The whole file is verified before anything is written. If a restore is interrupted, kvd refuses to
start on the incomplete directory; run the restore again.

If the path is a directory that "snapshot save" has saved to, the host cluster's snapshot with the
highest revision is restored. If the choice is ambiguous, the command fails and lists the files.`,
		Args: exactlyOneFile,
		RunE: func(cmd *cobra.Command, args []string) error {
			cfg.File, cfg.PeerURLs = args[0], strings.Split(peers, ",")
			if !cmd.Flags().Changed("bump-revision") {
				cfg.BumpRevision, cfg.FollowClock = 1, true
			}
			if err := checkMarkCompacted(cmd, cfg.BumpRevision > 0); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			cfg.DataDir = cmp.Or(cfg.DataDir, cfg.Name+".etcd")
			cmd.SilenceUsage = true
			if info, err := os.Stat(cfg.File); err == nil && info.IsDir() {
				cfg.File, err = newestIn(cmd.Context(), cfg.File)
				if err != nil {
					return err
				}
			}
			if output.IsTerminal(cmd.ErrOrStderr()) {
				return restoreOnTerminal(cmd, cfg)
			}
			logger, err := zap.NewProduction()
			if err != nil {
				return err
			}
			cfg.Logger = logger
			done, err := backup.Restore(cmd.Context(), cfg)
			if err != nil {
				return err
			}
			logger.Info("restored snapshot", zap.String("path", cfg.File), zap.String("data-dir", cfg.DataDir),
				zap.String("cluster-id", fmt.Sprintf("%x", done.ClusterID)), zap.String("member-id", fmt.Sprintf("%x", done.MemberID)),
				zap.Int64("revision", done.Revision), zap.Int64("compact-revision", done.Compacted),
				zap.Int("shards", done.Shards), zap.Int("leases", done.Leases))
			logger.Info(noSettingsNote)
			return printRestored(cmd, cfg, done)
		},
	}
	const name, url = "default", "http://localhost:2380"
	f := restore.Flags()
	f.StringVar(&cfg.DataDir, "data-dir", "", "Path to the output data directory; {name}.etcd if none given")
	f.StringVar(&cfg.WALDir, "wal-dir", "", "Path to a new directory for the raft log; start the member with the same --wal-dir")
	f.StringVar(&cfg.InitialCluster, "initial-cluster", name+"="+url, "Initial cluster configuration for restore bootstrap")
	f.StringVar(&cfg.InitialClusterToken, "initial-cluster-token", "etcd-cluster", "Initial cluster token for the cluster during restore bootstrap")
	f.StringVar(&peers, "initial-advertise-peer-urls", url, "List of this member's peer URLs to advertise to the rest of the cluster")
	f.StringVar(&cfg.Name, "name", name, "Human-readable name for this member")
	f.BoolVar(&cfg.SkipHashCheck, "skip-hash-check", false, "Ignore snapshot integrity hash value (required if copied from data directory)")
	f.Uint64Var(&cfg.BumpRevision, "bump-revision", 0, bumpUsage)
	f.Bool("mark-compacted", false, markCompactedUsage)
	f.Int64Var(&cfg.ShardBytes, "shard-bytes", backup.DefaultShardBytes,
		"Approximate initial size of each shard in bytes; must be the same for all members")
	f.BoolVar(&cfg.Replace, "replace", false,
		"Replace the data directory of a stopped member; its old data is deleted after the restore succeeds")
	f.BoolVar(&cfg.DiscardTenants, "discard-tenants", false, "With --replace, also delete the member's tenants, which a snapshot does not contain")
	for _, dir := range []string{"data-dir", "wal-dir"} {
		if err := restore.MarkFlagDirname(dir); err != nil {
			panic(err) // cannot happen: the flag was defined above
		}
	}
	return restore
}

const (
	bumpUsage          = "Raise the revision by exactly this much instead of following the clock; 0 keeps the revision and the history"
	markCompactedUsage = "Accepted as in etcdutl; a raised revision is always marked as compacted"
)

// checkMarkCompacted rejects a value of etcdutl's --mark-compacted that contradicts the bump.
func checkMarkCompacted(cmd *cobra.Command, bumps bool) error {
	flag := cmd.Flag("mark-compacted")
	if flag.Changed && flag.Value.String() != strconv.FormatBool(bumps) {
		return errors.New("--mark-compacted must be true exactly if the revision is raised. To keep the revision and the history, pass only --bump-revision 0")
	}
	return nil
}

const noSettingsNote = "a snapshot holds no settings or tenants, so the restored cluster has no continuous backup; " +
	"if it had one, start the members and run `kvctl backup rebuild URL`; otherwise restore each tenant with `kvctl tenant create NAME --from FILE`"

// restoreOnTerminal restores a snapshot, and prints sentences instead of etcdutl's JSON log.
func restoreOnTerminal(cmd *cobra.Command, cfg backup.RestoreConfig) error {
	terminal := cmd.ErrOrStderr()
	cfg.Logger = zap.New(zapcore.NewCore(zapcore.NewConsoleEncoder(zap.NewDevelopmentEncoderConfig()), zapcore.AddSync(terminal), zap.WarnLevel))
	done, err := backup.Restore(cmd.Context(), cfg)
	if err != nil {
		return err
	}
	fmt.Fprintf(terminal, "Restored %s to %s at revision %d, with %s and %s.\nThe directory belongs to member %x of cluster %x.\n",
		cfg.File, cfg.DataDir, done.Revision, output.FormatCount(done.Shards, "shard"), output.FormatCount(done.Leases, "lease"), done.MemberID, done.ClusterID)
	output.Note(terminal, noSettingsNote)
	return printRestored(cmd, cfg, done)
}

// printRestored prints the result of a restore with -w json. Like etcdutl, the other formats leave
// the standard output empty.
func printRestored(cmd *cobra.Command, cfg backup.RestoreConfig, done *backup.Restored) error {
	if !cli.WantsJSON(cmd) {
		return nil
	}
	return json.NewEncoder(cmd.OutOrStdout()).Encode(map[string]any{
		"path": cfg.File, "dataDir": cfg.DataDir, "revision": done.Revision, "compactRevision": done.Compacted,
		"clusterId": fmt.Sprintf("%x", done.ClusterID), "memberId": fmt.Sprintf("%x", done.MemberID),
	})
}
