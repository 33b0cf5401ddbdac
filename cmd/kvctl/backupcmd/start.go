package backupcmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/cmd/kvctl/tenantcmd"
	"github.com/kvd-io/kvd/config/backuptarget"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func newBackupStartCommand(global *command.GlobalFlags) *cobra.Command {
	keep, keys, tenants := "", []string(nil), false
	start := &cobra.Command{
		Use:   "start <url>",
		Short: "Starts the continuous backup, or changes its target, retention or encryption",
		Long: `Starts backing up every change to ` + backuptarget.Schemes + `, with a lag of at most 10 seconds.
Every backup command also accepts a directory's path in place of its URL.

One member writes the backup, and another takes over if it fails, so every member must be able to reach the target.
A directory must already exist and be mounted on all members. The members check a new target first. If none can write
to it, nothing changes. All present and future tenants are included, unless you give --tenants=false.

With --encrypt-to, members write files that they cannot read. Restore, verify and undo then need the private key, so keep
it outside the cluster. "age-keygen -o key.txt" creates a private key and prints its public key.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			where, err := cli.ParseBackupTarget(args[0])
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			days, err := parseDays(keep)
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			to, err := readRecipients(keys)
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--encrypt-to: %w", err))
			}
			req := &kvdpb.BackupChangeRequest{Target: where.String()}
			if cmd.Flags().Changed("encrypt-to") {
				req.EncryptTo = new(to.String())
			}
			if days > 0 {
				req.KeepDays = new(uint32(min(days, math.MaxInt32)))
			}
			if cmd.Flags().Changed("tenants") {
				req.Tenants = &tenants
			}
			return withCluster(cmd, global, func(f tenantclient.Fleet) error {
				return backupclient.Start(cmd.Context(), f, cli.SelectedCluster(cmd), req, output.LinePrinter(cmd.OutOrStdout()))
			})
		},
	}
	start.Flags().StringVar(&keep, "keep", "", "the retention period, such as 30d (default: the current setting, initially 30d)")
	start.Flags().StringArrayVar(&keys, "encrypt-to", nil,
		"an age or SSH public key to encrypt to, or a file of such keys; repeatable; 'none' turns encryption off (default: the current keys)")
	start.Flags().BoolVar(&tenants, "tenants", false, "back up every present and future tenant (default: the current setting, initially on)")
	return start
}

// withCluster connects to the cluster and calls work, which sets its own timeouts instead of being
// limited as a whole by --command-timeout.
func withCluster(cmd *cobra.Command, global *command.GlobalFlags, work func(tenantclient.Fleet) error) error {
	return cli.WithClient(cmd, global, func(_ context.Context, client *clientv3.Client, _ kvdpb.ShardAdminClient) error {
		return work(tenantcmd.NewFleet(client, global))
	})
}

func stopBackup(cmd *cobra.Command, global *command.GlobalFlags) error {
	return withCluster(cmd, global, func(f tenantclient.Fleet) error {
		return backupclient.Stop(cmd.Context(), f, output.LinePrinter(cmd.OutOrStdout()))
	})
}

// snapshotBackup makes the continuous backup store a new base snapshot. It waits without a timeout,
// because the snapshot may be large.
func snapshotBackup(cmd *cobra.Command, global *command.GlobalFlags) error {
	return withCluster(cmd, global, func(f tenantclient.Fleet) error {
		resp, err := kvdpb.NewBackupAdminClient(f.Host).Snapshot(cmd.Context(), &kvdpb.BackupSnapshotRequest{})
		if err != nil {
			return err
		}
		return cli.Report(cmd, resp, "Stored a base snapshot of revision %d.", resp.Revision)
	})
}

// readRecipients reads public keys, each given directly or as the name of a recipients file.
func readRecipients(keys []string) (*backuptarget.Recipients, error) {
	var all []string
	for _, key := range keys {
		switch {
		case key == "none" && len(keys) == 1:
			return nil, nil
		case strings.HasPrefix(key, "age1"), strings.HasPrefix(key, "ssh-"), strings.HasPrefix(strings.ToUpper(key), "AGE-"):
		default:
			text, err := backuptarget.ReadKeyText(key)
			if errors.Is(err, fs.ErrNotExist) {
				return nil, fmt.Errorf("%.40q is neither a public key (age1... or ssh-...) nor a file", key)
			}
			if err != nil {
				return nil, err
			}
			file, err := backuptarget.ParseRecipientsFile(text)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", key, err)
			}
			key = file.String()
		}
		all = append(all, key)
	}
	to, err := backuptarget.ParseRecipients(strings.Join(all, "\n"))
	if err == nil && to == nil && len(keys) > 0 {
		err = errors.New("no public key was given")
	}
	return to, err
}

// parseDays parses a number of days such as "30d". It returns 0 for an empty string.
func parseDays(text string) (int, error) {
	if text == "" {
		return 0, nil
	}
	number, _ := cli.InUnits(text, cli.Day) // empty after an error, which Atoi rejects
	days, err := strconv.Atoi(number)
	if err != nil || days < 1 {
		return 0, fmt.Errorf("--keep %q is not a number of days, such as 30d", text)
	}
	return days, nil
}
