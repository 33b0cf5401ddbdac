package admincmd

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// splitTimeout replaces the default --command-timeout for splits and similar shard operations. It
// is long, because after a timeout the user does not know whether the shard was split.
const splitTimeout = time.Minute

const keysHelp = `
A key is shown as a quoted Go string ("a\x00b") if it is not printable, starts with a double quote
or a parenthesis, or starts or ends with whitespace. (start) and (end) are the ends of the key
space. (internal ...) is a boundary within kvd's internal keys, which sort after all user keys.`

// NewShardCommand returns `kvctl shard`.
func NewShardCommand(global *command.GlobalFlags) *cobra.Command {
	shard := &cobra.Command{
		Use:   "shard <subcommand>",
		Short: "Lists, splits, merges, moves and rebuilds shards",
		Long: `Shows and changes how the key space is divided into shards.
` + keysHelp,
		GroupID: command.NewClusterMaintenanceGroup().ID,
		// Without this, cobra treats an unknown subcommand as a request for help.
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf(
					"unknown shard command %q: use list, show, split, merge, transfer, move, rebuild, cancel or rebalance",
					args[0]))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	shard.AddCommand(newShardListCommand(global), newShardShowCommand(global), newShardSplitCommand(global), newShardMergeCommand(global),
		newShardTransferCommand(global), newShardMoveCommand(global), newShardRebuildCommand(global),
		newShardCancelCommand(global), newShardRebalanceCommand(global))
	return shard
}

func newShardListCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "Lists all shards in key order",
		Long: `Lists all shards in key order. The output formats (-w) are simple, table and json.
` + keysHelp,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return withAdmin(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, show display) error {
				response, err := admin.List(ctx, &kvdpb.ShardListRequest{})
				if err != nil {
					return err
				}
				return show(cmd.OutOrStdout(), response.Shards)
			})
		},
	}
}

func newShardShowCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "show <shard-id>",
		Short: "Shows one shard",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := shardID(args[0])
			if err != nil {
				return err
			}
			return withAdmin(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, show display) error {
				response, err := admin.Show(ctx, &kvdpb.ShardShowRequest{Id: id})
				if err != nil {
					return err
				}
				return show(cmd.OutOrStdout(), []*kvdpb.ShardInfo{response.Shard})
			})
		},
	}
}

func newShardSplitCommand(global *command.GlobalFlags) *cobra.Command {
	var escaped bool
	split := &cobra.Command{
		Use:   "split <key>",
		Short: "Splits a shard at a key",
		Long: `Splits the shard that holds the key and shows both halves. The key becomes the first key of the
right half, and does not need to exist. The command warns if a small store now has so many shards
that writes become slower.

A key that starts with a double quote is parsed as a Go string, which is how list and show print
such keys. With --escaped, the key is parsed as the contents of a Go string, so --escaped 'a\x00b'
and '"a\x00b"' are the same key.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := cli.ParseKey(args[0], escaped)
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			cli.SetDefaultTimeout(cmd, global, splitTimeout)
			return withAdmin(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, show display) error {
				response, err := admin.Split(ctx, &kvdpb.ShardSplitRequest{Key: key})
				if err != nil {
					return err
				}
				defer warnOfSmallShards(ctx, cmd.ErrOrStderr(), admin)
				return show(cmd.OutOrStdout(), []*kvdpb.ShardInfo{response.Left, response.Right})
			})
		},
	}
	split.Flags().BoolVar(&escaped, "escaped", false, `read the key as the inside of a Go string: \x00, \n, \u00e4`)
	return split
}

func shardID(text string) (uint64, error) {
	id, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("invalid shard ID %q: it must be a number", text))
	}
	return id, nil
}

// withAdmin is like cli.WithClient, but passes work a ShardAdmin client and a function that prints
// shards in the selected output format.
func withAdmin(cmd *cobra.Command, global *command.GlobalFlags, work func(context.Context, kvdpb.ShardAdminClient, display) error) error {
	return cli.WithClient(cmd, global, func(ctx context.Context, _ *clientv3.Client, admin kvdpb.ShardAdminClient) error {
		// Check the format only now, because it may be set by an environment variable.
		show, err := displayFor(global.OutputFormat)
		if err != nil {
			return cli.WithExitCode(cobrautl.ExitBadFeature, err)
		}
		return work(ctx, admin, show)
	})
}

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
				if cli.WantsJSON(cmd) {
					return output.WriteJSON(cmd.OutOrStdout(), response)
				}
				// The decisions stand even if the list is unavailable.
				list, err := admin.ListOperations(ctx, &kvdpb.ListOperationsRequest{})
				if err != nil {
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
