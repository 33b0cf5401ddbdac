package backupcmd

import (
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/feature/archive"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
)

func newBackupVerifyCommand(global *command.GlobalFlags) *cobra.Command {
	var from ReadFlags
	var tenants bool
	verify := &cobra.Command{
		Use:   "verify [url]",
		Short: "Reads the whole backup and checks that every point in time can be restored",
		Long: `Reads the whole backup and replays it. It fails if a file is corrupt or missing, if a change does not follow from the
previous one, or if the replayed state differs from a daily snapshot. It includes all present and former tenants
in the backup, and fails if a tenant is missing, unless the setting backup-tenants is off.
It also fails if a copy of the cluster may have written to the backup; see "backup prefer".

Without a URL, it checks the cluster's own backup, and also compares the end of the backup with the live cluster.`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			ctx, stop := cli.UntilInterrupted(cmd)
			defer stop()
			out := cmd.OutOrStdout()
			v := backupclient.Verifier{TempDir: cli.TempDir(), Say: output.LinePrinter(out), Verified: func(v *archive.Verified) { _ = showVerified(out, v) }}
			if cli.WantsJSON(cmd) {
				v.Verified = func(v *archive.Verified) { _ = writeVerified(out, v) }
			}
			v.SkipTenants = !tenants
			if len(args) == 0 {
				return withCluster(cmd, global, func(f tenantclient.Fleet) error {
					return v.Live(ctx, f, func(url string, id uint64) (*backupclient.Backup, error) {
						return from.open(ctx, url, backupclient.Selection{Cluster: id}, cmd.ErrOrStderr())
					})
				})
			}
			b, _, err := from.openFor(ctx, args[0], string(cli.SelectedCluster(cmd)), time.Time{}, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			return v.Backup(ctx, b)
		},
	}
	from.Add(verify.Flags())
	verify.Flags().BoolVar(&tenants, "tenants", true, "also verify the tenants, and fail if one is missing")
	return verify
}

func writeVerified(w io.Writer, v *archive.Verified) error {
	gaps := []map[string]int64{}
	for _, gap := range v.Gaps {
		gaps = append(gaps, map[string]int64{"fromRevision": gap.From, "toRevision": gap.To})
	}
	return json.NewEncoder(w).Encode(map[string]any{
		"fromRevision": v.From, "toRevision": v.To, "gaps": gaps, "files": v.Files, "changes": v.Changes, "hashes": v.Hashes, "keys": v.Keys,
	})
}

func showVerified(w io.Writer, v *archive.Verified) error {
	for _, gap := range v.Gaps {
		fmt.Fprintf(w, "Gap: the changes of revisions %d to %d cannot be restored.\n", gap.From, gap.To)
	}
	_, err := fmt.Fprintf(w, "Every revision from %d to %d can be restored. Read %s with %s.\nRevision %d has %s.\n",
		v.From, v.To, output.FormatCount(v.Files, "file"), output.FormatCount(v.Changes, "change"), v.To, output.FormatCount(v.Keys, "key"))
	if err == nil && v.Hashes > 0 {
		_, err = fmt.Fprintf(w, "The replayed state matches the cluster's hashes and later snapshots at %s.\n", output.FormatCount(v.Hashes, "revision"))
	}
	return err
}
