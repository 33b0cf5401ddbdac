package healthcmd

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// errUnhealthy makes kvctl status exit with code 1, after it has printed the problems.
var errUnhealthy = errors.New("the cluster is unhealthy")

// NewStatusCommand returns `kvctl status`.
func NewStatusCommand(global *command.GlobalFlags) *cobra.Command {
	watch := false
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Shows cluster health, any problems, and how to fix them",
		Long: `Shows cluster health: problems and the next step for each, members, the leader, shards, disks,
certificates and automatic operations in progress.

kvctl queries all endpoints and uses the first response from a member that has quorum. With -w json,
the output is the StatusResponse message of kvd's API.

Exit codes: 0 healthy, 1 unhealthy, 2 status unknown.`,
		Args:    cobra.NoArgs,
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runStatus(cmd, global, watch, 0, showStatus)
		},
	}
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every 2 seconds until interrupted")
	return cmd
}

// runStatus prints the status, once or repeatedly.
func runStatus(cmd *cobra.Command, global *command.GlobalFlags, watch bool, busiest int, show func(io.Writer, *kvdpb.StatusResponse) error) error {
	a, err := newStatusQuery(cmd, global)
	if err != nil {
		return err
	}
	switch global.OutputFormat {
	case "simple", "table":
	case "json":
		show = showConditionJSON
	default:
		return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
	}
	if !watch {
		s, err := a.status(cmd.Context(), busiest)
		if err != nil {
			return err
		}
		if err := show(cmd.OutOrStdout(), s); err != nil || busiest > 0 || len(s.Problems) == 0 {
			return err
		}
		cmd.SilenceErrors = true
		return cli.WithExitCode(cobrautl.ExitError, errUnhealthy)
	}
	return output.Redraw(cmd.Context(), cmd.OutOrStdout(), func(ctx context.Context, out io.Writer) error {
		s, err := a.status(ctx, busiest)
		if err != nil {
			_, err = fmt.Fprintf(out, "Cluster status is unknown: %v\n", err)
			return err
		}
		return show(out, s)
	})
}

func showConditionJSON(out io.Writer, s *kvdpb.StatusResponse) error { return output.WriteJSON(out, s) }
