package cli

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func newShardRebalanceCommand(global *command.GlobalFlags) *cobra.Command {
	var listOnly bool
	rebalance := &cobra.Command{
		Use:   "rebalance",
		Short: "Runs the scheduler now and lists its running and waiting operations",
		Long: `Runs the cluster's automatic operations now instead of at the next check, which happens every few
seconds. These operations repair and rebalance replicas, split large shards and transfer ownerships.
Only operations that are enabled in the cluster settings run, within their configured rates.

The command prints the operations that it started and does not wait for them to finish. It then
lists all running operations with their reasons, and the needed operations that cannot start yet.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cli.SetDefaultTimeout(cmd, global, splitTimeout)
			return cli.WithClient(cmd, global, func(ctx context.Context, _ *clientv3.Client, admin kvdpb.ShardAdminClient) error {
				if listOnly {
					return listOperations(ctx, cmd.OutOrStdout(), admin, global.OutputFormat)
				}
				response, err := admin.Rebalance(ctx, &kvdpb.RebalanceRequest{})
				if err != nil {
					return err
				}
				// The decisions stand even if the list is unavailable, as it is in older releases.
				list, err := admin.ListOperations(ctx, &kvdpb.ListOperationsRequest{})
				if err != nil && status.Code(err) != codes.Unimplemented {
					_, _ = fmt.Fprintf(cmd.ErrOrStderr(), "Warning: cannot list the operations: %s\n", output.OneLine(status.Convert(err).Message()))
				}
				_, err = io.WriteString(cmd.OutOrStdout(), describeRebalance(response.Decisions, list))
				return err
			})
		},
	}
	rebalance.Flags().BoolVar(&listOnly, "list", false, "only list the operations, and start nothing")
	return rebalance
}

func listOperations(ctx context.Context, w io.Writer, admin kvdpb.ShardAdminClient, format string) error {
	list, err := admin.ListOperations(ctx, &kvdpb.ListOperationsRequest{})
	if err != nil {
		return err
	}
	if format == "json" {
		return output.WriteJSON(w, list)
	}
	text := strings.TrimPrefix(describeOperations(list), "\n")
	if text == "" {
		text = "No operation is running or waiting\n"
	}
	_, err = io.WriteString(w, text)
	return err
}

func describeRebalance(decisions []string, list *kvdpb.ListOperationsResponse) string {
	var b strings.Builder
	if len(decisions) == 0 && len(list.GetOperations()) > 0 {
		b.WriteString("There is nothing to do besides these operations\n")
	} else if len(decisions) == 0 {
		b.WriteString("There is nothing to do\n")
	}
	for _, d := range decisions {
		fmt.Fprintln(&b, output.OneLine(d))
	}
	return b.String() + describeOperations(list)
}

// describeOperations returns a section each for the running and the waiting operations. Each
// section begins with an empty line.
func describeOperations(list *kvdpb.ListOperationsResponse) string {
	var b strings.Builder
	section := ""
	for _, op := range list.GetOperations() {
		heading := "Running"
		if op.Waiting != "" {
			heading = "Waiting"
		}
		if heading != section {
			section = heading
			fmt.Fprintf(&b, "\n%s:\n", heading)
		}
		fmt.Fprintf(&b, "  %s: %s\n", output.OneLine(op.What), output.OneLine(op.Reason))
		if op.Waiting != "" {
			fmt.Fprintf(&b, "    cannot proceed yet: %s\n", output.OneLine(op.Waiting))
		}
	}
	if n := list.GetOmitted(); n > 0 {
		fmt.Fprintf(&b, "  ... and %d more\n", n)
	}
	return b.String()
}
