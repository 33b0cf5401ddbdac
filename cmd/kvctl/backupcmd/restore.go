package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	"github.com/kvd-io/kvd/feature/archive/restore"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/diskutil"
)

const restoreHelp = `Restores the keys, leases, users and roles of a point in time. Without --at or --rev, the newest stored state is restored.

With -o, it writes a snapshot file, and no cluster needs to be running. Use "kvctl snapshot restore" to create a kvd cluster
from the file, or etcdutl to create an etcd cluster.

With --into-cluster, it loads the backup into the running, empty cluster or tenant that kvctl connects to. The store may be
larger than any member, and than this machine. The cluster rejects clients until the data is complete and verified. After an
interruption, run the command again to resume. The revision is raised and compacted, so that clients with watches list
their keys again. --bump-revision 0 keeps it.

The result omits the history that the source has compacted, even if it did so after the restored point in time.
--keep-history restores all history since the backup's base snapshot, including deleted values, and --discard-history none.
--into-cluster restores history only with --bump-revision 0, and only if it fits.

kvctl reads the backup directly. For S3 it needs credentials that can read the bucket.
With --tenant and the URL of the host cluster's backup, it restores the tenant that had the name at that time.

` + cli.TimeHelp

// restoreFlags holds the arguments of `backup restore`.
type restoreFlags struct {
	from                    ReadFlags
	url, at, prefix, output string
	point                   archive.Point
	keepHistory             bool
	intoCluster             bool
	cluster                 restore.Config
}

func newBackupRestoreCommand(global *command.GlobalFlags) *cobra.Command {
	var f restoreFlags
	cmd := &cobra.Command{
		Use:   "restore <url> {-o <filename> | --into-cluster}",
		Short: "Restores a point in time to a snapshot file, or into an empty cluster",
		Long:  restoreHelp,
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage, f.url = true, args[0]
			if err := f.check(cmd); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			if f.intoCluster {
				return f.toCluster(cmd, global)
			}
			return f.toFile(cmd)
		},
	}
	set := cmd.Flags()
	set.StringVar(&f.at, "at", "", "the point in time to restore")
	set.Int64Var(&f.point.Revision, "rev", 0, "the revision to restore")
	set.StringVar(&f.prefix, "prefix", "", "restore only the keys with this prefix")
	set.StringVarP(&f.output, "output", "o", "", "the snapshot file to write")
	set.BoolVar(&f.intoCluster, "into-cluster", false, "restore into the running, empty cluster or tenant that kvctl connects to")
	set.Int64Var(&f.cluster.Bump, "bump-revision", 0,
		"with --into-cluster, raise the revision by exactly this much instead of following the clock; 0 keeps the revision")
	set.Bool("mark-compacted", false, markCompactedUsage)
	set.BoolVar(&f.cluster.DiscardHistory, "discard-history", false, "restore only the keys as they were at that point, without earlier revisions")
	set.BoolVar(&f.keepHistory, "keep-history", false, "also restore the history that the source has compacted, including deleted values")
	set.Int64Var(&f.cluster.ShardBytes, "shard-bytes", 0, "with --into-cluster, the initial size of a shard before compression (default: automatic)")
	set.BoolVar(&f.cluster.SkipSpaceCheck, "skip-space-check", false, "with --into-cluster, begin even if the destination seems too small")
	f.from.Add(set)
	f.from.allowLostState(cmd)
	return cmd
}

func (f *restoreFlags) check(cmd *cobra.Command) (err error) {
	for _, name := range []string{"bump-revision", "mark-compacted", "shard-bytes", "skip-space-check"} {
		if cmd.Flags().Changed(name) && !f.intoCluster {
			return fmt.Errorf("--%s requires --into-cluster", name)
		}
	}
	f.cluster.DefaultBump = !cmd.Flags().Changed("bump-revision")
	if err := checkMarkCompacted(cmd, f.cluster.DefaultBump || f.cluster.Bump != 0); err != nil {
		return err
	}
	switch {
	case f.output == "" && !f.intoCluster:
		return errors.New("name the file to write with -o, or use --into-cluster")
	case f.output != "" && f.intoCluster:
		return errors.New("-o and --into-cluster cannot be combined: give one")
	case f.keepHistory && f.cluster.DiscardHistory:
		return errors.New("--keep-history and --discard-history cannot be combined: give one")
	case f.keepHistory && f.raisesRevision():
		return errors.New("--keep-history needs --bump-revision 0, because raising the revision discards all history")
	case f.at != "" && cmd.Flags().Changed("rev"):
		return errors.New("--at and --rev cannot be combined: give one")
	case cmd.Flags().Changed("rev") && f.point.Revision < 1:
		return fmt.Errorf("--rev %d is not a valid revision", f.point.Revision)
	case f.cluster.Bump < 0 || f.cluster.Bump > math.MaxInt64/4:
		return fmt.Errorf("--bump-revision %d is out of range", f.cluster.Bump)
	case f.cluster.ShardBytes != 0 && f.cluster.ShardBytes < 1<<10:
		return fmt.Errorf("--shard-bytes %d is too small", f.cluster.ShardBytes)
	}
	f.point.Time, err = cli.ParseTime(f.at, time.Now())
	return err
}

func (f *restoreFlags) resolve(ctx context.Context, cmd *cobra.Command) (*backupclient.Backup, archive.Wanted, error) {
	b, wanted, err := f.from.Resolve(ctx, f.url, string(cli.SelectedCluster(cmd)), f.point, cmd.ErrOrStderr())
	if err != nil {
		return nil, wanted, err
	}
	if !f.point.Time.IsZero() {
		fmt.Fprintf(cmd.ErrOrStderr(), "At %s revision %d was current.\n", output.FormatTime(f.point.Time), wanted.Revision)
	}
	wanted.Prefix = []byte(f.prefix)
	wanted.CompactAt = f.compaction(ctx, cmd, wanted)
	return b, wanted, nil
}

// raisesRevision reports whether the restore raises the revision, which discards all history.
func (f *restoreFlags) raisesRevision() bool {
	return f.intoCluster && (f.cluster.DefaultBump || f.cluster.Bump != 0)
}

// compaction returns the revision at which the restored history begins, or 0 for all history.
func (f *restoreFlags) compaction(ctx context.Context, cmd *cobra.Command, wanted archive.Wanted) int64 {
	switch {
	case f.keepHistory:
		return 0
	case f.cluster.DiscardHistory || f.raisesRevision():
		return wanted.Revision
	}
	revision, known := wanted.SourceCompaction(ctx)
	if !known && ctx.Err() == nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "Leaving out the history before revision %d, because the source's compaction revision "+
			"cannot be read from the backup. To restore that history, add --keep-history.\n", revision)
	}
	return revision
}

func (f *restoreFlags) toFile(cmd *cobra.Command) error {
	ctx, stop := cli.UntilInterrupted(cmd)
	defer stop()
	b, wanted, err := f.resolve(ctx, cmd)
	if err != nil {
		return err
	}
	activity.From(ctx).SetOutcome("The restore has stopped. Run the command again to start over.")
	done, err := archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: f.output})
	if diskutil.IsDiskFull(err) {
		return fmt.Errorf("%w. Write the file to a larger disk, leave out earlier revisions with --discard-history, "+
			"or use --into-cluster instead of -o to restore into an empty cluster", err)
	}
	if err != nil {
		return err
	}
	for line := range strings.Lines(done.Warnings) {
		fmt.Fprintf(cmd.ErrOrStderr(), "Warning: %s\n", output.OneLine(strings.TrimSpace(line)))
	}
	if host, name, ok := b.AsTenant(); ok {
		output.LinePrinter(cmd.ErrOrStderr())("The file does not hold the tenant's client CA, port, limits or settings. "+
			"To bring a deleted tenant back with them, run this with no tenant selected: kvctl backup rebuild %s --only %s",
			output.ShellWord(host), name)
	} else {
		if b.HasTenants(ctx) {
			fmt.Fprintln(cmd.ErrOrStderr(), "The file holds the host cluster's own data. For a tenant's data, add --tenant NAME.")
		}
		fmt.Fprintln(cmd.ErrOrStderr(), "A cluster created from this file has no settings, tenants or backup until you run: kvctl backup rebuild")
	}
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Wrote the state at revision %d to %s (%s)\n",
		done.Revision, f.output, humanize.Bytes(uint64(done.Bytes)))
	return err
}

func (f *restoreFlags) toCluster(cmd *cobra.Command, global *command.GlobalFlags) error {
	client, err := cli.Connect(cmd, global)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, stop := cli.UntilInterrupted(cmd)
	defer stop()
	f.from.IntoTenant = true
	cfg := f.cluster
	cfg.Conn, cfg.Newest = client.ActiveConnection(), f.point == archive.Point{}
	cfg.UsesPassword = client.Username != ""
	cfg.TempDir, cfg.Say = cli.TempDir(), output.LinePrinter(cmd.ErrOrStderr())
	cfg.Resolve = func() (wanted archive.Wanted, err error) {
		_, wanted, err = f.resolve(ctx, cmd)
		return wanted, err
	}
	activity.From(ctx).SetOutcome("") // the error of Run describes the state of the cluster
	if output.IsTerminal(cmd.ErrOrStderr()) {
		cfg.Tracker = activity.From(ctx)
	}
	revision, bump, err := restore.Run(ctx, cfg)
	if err != nil {
		return err
	}
	cfg.Say("This command restores no settings, rate limits or tenants, and starts no backup. For those, see: kvctl backup rebuild --help")
	_, err = fmt.Fprintf(cmd.OutOrStdout(), "Restored the state at revision %d. The cluster serves clients at revision %d.\n", revision, revision+bump)
	return err
}
