package healthcmd

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxTop is the largest --limit that servers accept.
const maxTop = 1000

// NewTopCommand returns `kvctl top`.
func NewTopCommand(global *command.GlobalFlags) *cobra.Command {
	watch, limit := false, 0
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Shows the busiest shards, key prefixes and clients",
		Long: `Shows the shards, key prefixes and clients with the most recent traffic, in reads and writes per
second across all members. A prefix extends to a key's second slash or colon.

The numbers for prefixes and clients are estimates under heavy load. They count only key-value
requests, not watches, leases or locks.`,
		Args:    cobra.NoArgs,
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if limit < 1 || limit > maxTop {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--limit is %d: it must be between 1 and %d", limit, maxTop))
			}
			return runStatus(cmd, global, watch, limit, showTop)
		},
	}
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every 2 seconds until interrupted")
	cmd.Flags().IntVar(&limit, "limit", 10, "maximum number of rows per table")
	return cmd
}

func showTop(w io.Writer, s *kvdpb.StatusResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	line := func(t *kvdpb.Traffic, cells ...string) {
		reads, writes := output.FormatTraffic(t)
		fmt.Fprintf(columns, "%s\t%s\t%s\n", reads, writes, strings.Join(cells, "\t"))
	}
	end := func(n int) {
		if n == 0 {
			fmt.Fprint(columns, "(no recent requests)\n")
		}
		_ = columns.Flush() // writing to a strings.Builder cannot fail
		out.WriteString("\n")
	}
	fmt.Fprintln(columns, "READS/S\tWRITES/S\tSHARD\tSTART\tEND\tOWNER")
	for _, one := range s.BusiestShards {
		line(one.Traffic, fmt.Sprint(one.Shard), output.FormatBound(one.Start, one.StartInternal, "start"), output.FormatBound(one.End, one.EndInternal, "end"),
			output.MemberName(one.OwnerMemberName, one.OwnerMemberId))
	}
	end(len(s.BusiestShards))
	fmt.Fprintln(columns, "READS/S\tWRITES/S\tPREFIX")
	for _, one := range s.BusiestPrefixes {
		line(one.Traffic, output.FormatKey(one.Prefix))
	}
	end(len(s.BusiestPrefixes))
	fmt.Fprintln(columns, "READS/S\tWRITES/S\tCLIENT")
	for _, one := range s.BusiestClients {
		line(one.Traffic, output.OneLine(one.Address))
	}
	end(len(s.BusiestClients))
	_, err := io.WriteString(w, strings.TrimSuffix(out.String(), "\n"))
	return err
}
