package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"text/tabwriter"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func newTreeCommand(global *command.GlobalFlags) *cobra.Command {
	var separator, from string
	var revision int64
	limit := 100
	cmd := &cobra.Command{
		Use:   "tree [prefix]",
		Short: "Lists the keys under a prefix like a directory",
		Long: `Lists the keys under a prefix. Keys that share the next path segment are grouped into one line,
which shows their count and the size of their keys and values. The command is fast for any number of
keys. A count with + is a lower bound, and a size with ~ is an estimate. Users see only the keys
that they are allowed to read.

A key that starts with a double quote is a Go string, as in kvctl shard. With -w json, the output is
the TreeResponse message of kvd's API.`,
		Example: `  kvctl tree
  kvctl tree /registry/
  kvctl tree users: --separator :`,
		Args:    cobra.MaximumNArgs(1),
		GroupID: shardGroup,
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &kvdpb.TreeRequest{Separator: []byte(separator), Revision: revision, Limit: uint32(limit)}
			if err := checkLimit(limit); err != nil {
				return err
			}
			var err error
			if req.Prefix, err = readPrefix(args); err != nil {
				return err
			}
			if req.From, err = readPrefix([]string{from}); err != nil {
				return err
			}
			return withMessages(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, asJSON bool) error {
				resp, err := admin.Tree(ctx, req)
				switch {
				case err != nil:
					return err
				case asJSON:
					return showMessage(cmd.OutOrStdout(), resp)
				}
				return showTree(cmd.OutOrStdout(), req, resp)
			})
		},
	}
	cmd.Flags().StringVar(&separator, "separator", "/", "separator between the path segments of a key")
	cmd.Flags().Int64Var(&revision, "rev", 0, "revision to read; 0 is the latest")
	cmd.Flags().IntVar(&limit, "limit", limit, "maximum number of lines")
	cmd.Flags().StringVar(&from, "from", "", "key to continue from, as printed at the end of the previous page")
	return cmd
}

// withMessages is like withFormat, but passes a ShardAdmin client.
func withMessages(cmd *cobra.Command, global *command.GlobalFlags, work func(ctx context.Context, admin kvdpb.ShardAdminClient, asJSON bool) error) error {
	return withFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
		return work(ctx, kvdpb.NewShardAdminClient(client.ActiveConnection()), asJSON)
	})
}

// withFormat connects, validates the output format, and runs a command that prints text or JSON.
func withFormat(cmd *cobra.Command, global *command.GlobalFlags, work func(ctx context.Context, client *clientv3.Client, asJSON bool) error) error {
	return withClient(cmd, global, func(ctx context.Context, client *clientv3.Client, _ kvdpb.ShardAdminClient) error {
		// Check the format only now, because it may be set by an environment variable.
		switch global.OutputFormat {
		case "simple", "table", "json":
			return work(ctx, client, global.OutputFormat == "json")
		}
		return &codedError{cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json")}
	})
}

func showTree(w io.Writer, req *kvdpb.TreeRequest, resp *kvdpb.TreeResponse) error {
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "KEYS\tSIZE\tNAME")
	for _, node := range resp.Nodes {
		fmt.Fprintf(columns, "%s\t%s\t%s\n", showMinCount(node.Keys, node.AtLeast),
			aboutSize(node.Bytes, node.Estimated), showKey(slices.Concat(req.Prefix, node.Name)))
	}
	if len(resp.Nodes) == 0 && len(resp.Next) == 0 {
		fmt.Fprintln(columns, "(no keys)")
	}
	for _, gap := range resp.Gaps {
		fmt.Fprintf(columns, "(not read from %s to %s: %s)\n", showBound(gap.Start, false, "start"), showBound(gap.End, false, "end"), oneLine(gap.Why))
	}
	if len(resp.Next) > 0 {
		fmt.Fprintf(columns, "(more with --rev %d --from %s)\n", resp.Revision, showKey(resp.Next))
	}
	return columns.Flush()
}

// showMinCount formats a count, with a plus sign if it is a lower bound.
func showMinCount(n int64, atLeast bool) string {
	if atLeast {
		return strconv.FormatInt(n, 10) + "+"
	}
	return strconv.FormatInt(n, 10)
}

// aboutSize formats a size, with a tilde if it is an estimate.
func aboutSize(size int64, estimated bool) string {
	if estimated {
		return "~" + showSize(size)
	}
	return showSize(size)
}
