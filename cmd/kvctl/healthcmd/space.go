package healthcmd

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewDiagnosticCommands returns the commands that show how a cluster is used.
func NewDiagnosticCommands(global *command.GlobalFlags) []*cobra.Command {
	return []*cobra.Command{newTreeCommand(global), newSpaceCommand(global), newHeatCommand(global), newSlowCommand(global), newBundleCommand(global)}
}

func newSpaceCommand(global *command.GlobalFlags) *cobra.Command {
	limit := 20
	cmd := &cobra.Command{
		Use:   "space [prefix]",
		Short: "Shows disk space usage by key prefix and Kubernetes object kind",
		Long: `Shows the largest key prefixes and Kubernetes object kinds. For each, it shows the number of keys,
the size of the live keys and values, and the size of the history that a compaction can remove.
Sizes are uncompressed and count one replica of each shard. In large stores, the numbers are
estimated from samples.

Keys are grouped by prefix as in kvctl top. If you specify a prefix, they are grouped by the next
path segment.

Requires permission to read all keys with the prefix. With -w json, the output is the SpaceResponse
message of kvd's API.`,
		Args:    cobra.MaximumNArgs(1),
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.CheckLimit(limit); err != nil {
				return err
			}
			prefix, err := cli.ParsePrefix(args)
			if err != nil {
				return err
			}
			req := &kvdpb.SpaceRequest{Prefix: prefix, Limit: uint32(limit)}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Space, req, showSpace)
		},
	}
	cmd.Flags().IntVar(&limit, "limit", limit, "maximum number of rows per table")
	return cmd
}

func showSpace(w io.Writer, resp *kvdpb.SpaceResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	table := func(title string, uses []*kvdpb.SpaceUse, name func(*kvdpb.SpaceUse) string) {
		if len(uses) == 0 {
			return
		}
		fmt.Fprintf(columns, "SHARE\tKEYS\tLIVE\tHISTORY\t%s\n", title)
		for _, u := range uses {
			share := 100 * float64(u.LiveBytes+u.HistoryBytes) / float64(max(resp.Total.GetLiveBytes()+resp.Total.GetHistoryBytes(), 1))
			fmt.Fprintf(columns, "%.0f%%\t%d\t%s\t%s\t%s\n", share, u.Keys, output.FormatSize(u.LiveBytes), output.FormatSize(u.HistoryBytes), name(u))
		}
		_ = columns.Flush() // writing to a strings.Builder cannot fail
		out.WriteString("\n")
	}
	table("PREFIX", resp.Prefixes, func(u *kvdpb.SpaceUse) string { return output.FormatKey(u.Prefix) })
	table("KIND", resp.Kinds, func(u *kvdpb.SpaceUse) string { return output.OneLine(u.Kind) })
	fmt.Fprintf(&out, "%s, %s live and %s history; %s on disk\n", output.FormatCount(resp.Total.GetKeys(), "key"),
		output.FormatSize(resp.Total.GetLiveBytes()), output.FormatSize(resp.Total.GetHistoryBytes()), output.FormatSize(resp.DiskBytes))
	if resp.Estimated {
		out.WriteString("These numbers are estimates from a sample of the keys.\n")
		if t := resp.Total; t.GetLiveErrorBytes()+t.GetHistoryErrorBytes() > 0 {
			fmt.Fprintf(&out, "Margin of error of the totals: %s live, %s history. Use -w json for the margin of each row.\n",
				output.FormatSize(t.LiveErrorBytes), output.FormatSize(t.HistoryErrorBytes))
		}
	}
	if resp.MissingShards > 0 {
		fmt.Fprintf(&out, "Missing: %s without a reachable replica.\n", output.FormatCount(resp.MissingShards, "shard"))
	}
	return output.WriteReport(w, &out, resp.Silent)
}
