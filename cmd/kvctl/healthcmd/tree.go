package healthcmd

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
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
		GroupID: command.NewKVGroup().ID,
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &kvdpb.TreeRequest{Separator: []byte(separator), Revision: revision, Limit: uint32(limit)}
			if err := cli.CheckLimit(limit); err != nil {
				return err
			}
			var err error
			if req.Prefix, err = cli.ParsePrefix(args); err != nil {
				return err
			}
			if req.From, err = cli.ParsePrefix([]string{from}); err != nil {
				return err
			}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Tree, req, func(w io.Writer, resp *kvdpb.TreeResponse) error {
				return showTree(w, req, resp)
			})
		},
	}
	cmd.Flags().StringVar(&separator, "separator", "/", "separator between the path segments of a key")
	cmd.Flags().Int64Var(&revision, "rev", 0, "revision to read; 0 is the latest")
	cmd.Flags().IntVar(&limit, "limit", limit, "maximum number of lines")
	cmd.Flags().StringVar(&from, "from", "", "key to continue from, as printed at the end of the previous page")
	return cmd
}

func showTree(w io.Writer, req *kvdpb.TreeRequest, resp *kvdpb.TreeResponse) error {
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "KEYS\tSIZE\tNAME")
	for _, node := range resp.Nodes {
		fmt.Fprintf(columns, "%s\t%s\t%s\n", showMinCount(node.Keys, node.AtLeast),
			aboutSize(node.Bytes, node.Estimated), output.FormatKey(slices.Concat(req.Prefix, node.Name)))
	}
	if len(resp.Nodes) == 0 && len(resp.Next) == 0 {
		fmt.Fprintln(columns, "(no keys)")
	}
	for _, gap := range resp.Gaps {
		fmt.Fprintf(columns, "(not read from %s to %s: %s)\n",
			output.FormatBound(gap.Start, false, "start"), output.FormatBound(gap.End, false, "end"), output.OneLine(gap.Why))
	}
	if len(resp.Next) > 0 {
		fmt.Fprintf(columns, "(more with --rev %d --from %s)\n", resp.Revision, output.FormatKey(resp.Next))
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
		return "~" + output.FormatSize(size)
	}
	return output.FormatSize(size)
}
