package migratecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const standbyHelp = `A standby is a read-only copy of an etcd or kvd cluster (the source). Its members follow the source
themselves, and keep its history and a continuous backup. They change no data at the source.

Start a new cluster with kvd --standby-of, or turn an empty cluster or tenant into a standby with
kvctl standby start. To replace the source with the standby, run kvctl migrate switch.`

const standbyStartHelp = `Makes the members of an empty cluster or tenant follow a source. The command returns once they
have begun; check the first copy with kvctl standby status.

NAME is a context in the members' --standby-contexts-file, with the source's endpoints and
credentials. For a source that needs no credentials, use --from instead. With neither, the command
resumes a stopped standby.`

const standbyStatusHelp = `Shows a standby's phase, its lag, the times that its history covers, and the last comparison with
its source. With -w json, the output is the StandbyReport message of kvd's API.

Exit codes: 0 if the standby is current, and otherwise 1.`

const standbyVerifyHelp = `Makes a member compare all keys with the source, at a revision that both clusters have. A
difference stops the standby. The members also do this daily.`

// NewStandbyCommand returns `kvctl standby`.
func NewStandbyCommand(global *command.GlobalFlags) *cobra.Command {
	var from []string
	start := &cobra.Command{
		Use: "start [NAME]", Short: "Makes the members follow a source, or resumes that", Long: standbyStartHelp, Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &kvdpb.StandbyStartRequest{}
			if name := strings.Join(args, ""); name != "" || len(from) > 0 {
				req.Source = &kvdpb.StandbySource{Context: name, Endpoints: from}
			}
			return changeStandby(cmd, global, kvdpb.StandbyAdminClient.Start, req, "The members follow %s. To check, run: %s", "standby status")
		},
	}
	start.Flags().StringSliceVar(&from, "from", nil, "client URLs of a source that needs no credentials")
	standby := &cobra.Command{
		Use: "standby <subcommand>", Short: "Follows another cluster, to give it history and a continuous backup",
		Long: standbyHelp, GroupID: cli.RecoveryGroupID,
	}
	standby.AddCommand(start, &cobra.Command{
		Use: "status", Short: "Shows a standby's lag, restorable window and gaps", Long: standbyStatusHelp, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return runStandbyStatus(cmd, global) },
	}, &cobra.Command{
		Use: "verify", Short: "Compares all keys of a standby with its source", Long: standbyVerifyHelp, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return runStandbyVerify(cmd, global) },
	}, &cobra.Command{
		Use: "stop", Short: "Stops following the source, and keeps the data and the backup", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return changeStandby(cmd, global, kvdpb.StandbyAdminClient.Stop, &kvdpb.StandbyStopRequest{},
				"The members have stopped following %s. The data stays readable. To resume, run: %s", "standby start")
		},
	})
	return standby
}

// changeStandby sends a request, and prints text with the source's name and the next command.
func changeStandby[R any](cmd *cobra.Command, global *command.GlobalFlags,
	call func(kvdpb.StandbyAdminClient, context.Context, R, ...grpc.CallOption) (*kvdpb.StandbyStatus, error), req R, text, next string,
) error {
	cli.SetDefaultTimeout(cmd, global, time.Minute)
	return cli.WithFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
		now, err := call(kvdpb.NewStandbyAdminClient(client.ActiveConnection()), ctx, req)
		switch {
		case err != nil:
		case asJSON:
			err = output.WriteJSON(cmd.OutOrStdout(), now)
		default:
			_, err = fmt.Fprintf(cmd.OutOrStdout(), text+"\n", output.OneLine(now.Standby.GetName()), cli.SelectedCluster(cmd).Command("%s", next))
		}
		return err
	})
}

func runStandbyVerify(cmd *cobra.Command, global *command.GlobalFlags) error {
	cli.SetDefaultTimeout(cmd, global, time.Hour)
	return cli.WithFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
		c, err := kvdpb.NewStandbyAdminClient(client.ActiveConnection()).Verify(ctx, &kvdpb.StandbyVerifyRequest{})
		switch {
		case err != nil:
		case asJSON:
			err = output.WriteJSON(cmd.OutOrStdout(), c)
		case c.Difference == "":
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "All %d keys are the same at revisions %d to %d.\n", c.Keys, c.First, c.Last)
		}
		if err == nil && c.Difference != "" {
			return fmt.Errorf("the standby has diverged from its source, and has stopped: %s", output.OneLine(c.Difference))
		}
		return err
	})
}

func runStandbyStatus(cmd *cobra.Command, global *command.GlobalFlags) error {
	return cli.WithAdmin(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, asJSON bool) error {
		s, err := admin.Status(ctx, &kvdpb.StatusRequest{})
		switch cluster := cli.SelectedCluster(cmd); {
		case err != nil:
		case s.Standby == nil && s.StandbyFor != "":
			err = fmt.Errorf("kvctl replicates to this standby, not its members: see `%s`", cluster.Command("migrate status"))
		case s.Standby == nil:
			err = fmt.Errorf("the cluster is not a standby: see `%s`", cluster.Command("standby start --help"))
		case asJSON:
			err = output.WriteJSON(cmd.OutOrStdout(), s.Standby)
		default:
			err = showStandby(cmd.OutOrStdout(), s)
		}
		if err != nil || isCurrent(s.Standby) {
			return err
		}
		cmd.SilenceErrors = true
		return cli.WithExitCode(cobrautl.ExitError, errors.New("the standby is not current"))
	})
}

func isCurrent(r *kvdpb.StandbyReport) bool {
	return r.LagMs >= 0 && r.Error == "" && clusterstate.CurrentGap(r.Gaps) == nil
}

func showStandby(out io.Writer, s *kvdpb.StatusResponse) error {
	r, w := s.Standby, tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	line := func(name, format string, args ...any) {
		fmt.Fprintf(w, "%s\t%s\n", name, output.OneLine(fmt.Sprintf(format, args...)))
	}
	if phase := migrateclient.Phase(r.Phase); phase == migrateclient.Saving || phase == migrateclient.Copying {
		line("Phase", "%s  %s", phase, showBar(r.Done, r.Total, 0))
	} else {
		line("Phase", "%s", cmp.Or(r.Phase, "unknown"))
	}
	line("Source", "%s (cluster %x); the leader has downloaded %s", s.StandbyFor, r.SourceClusterId, output.FormatCount(r.Snapshots, "snapshot"))
	fmt.Fprintln(w, strings.Join(output.StandbyLines(r), "\n"))
	if c := r.Comparison; c != nil {
		line("Compared", "%s", (&comparedJSON{c.Keys, c.First, c.Last, c.Difference, max(time.Since(time.UnixMilli(c.AtMs)), 0).Seconds()}).words())
	}
	if r.Error != "" {
		line("Error", "%s", r.Error)
	}
	switch r.Phase {
	case "stopped":
		line("Next", "%s", textutil.CommandTarget(s.Tenant).Command("standby start"))
	case "diverged":
		line("Next", "keep this standby for its history, and start a new one; see docs/standby.md")
	}
	return w.Flush()
}
