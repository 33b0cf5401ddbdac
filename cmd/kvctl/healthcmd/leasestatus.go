package healthcmd

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// shownKeys is how many keys are listed for each lease.
const shownKeys = 3

// AddLeaseStatus adds the status subcommand to etcdctl's lease command.
func AddLeaseStatus(root *cobra.Command, global *command.GlobalFlags) {
	for _, cmd := range root.Commands() {
		if cmd.Name() == "lease" {
			cmd.AddCommand(newLeaseStatusCommand(global))
		}
	}
}

func newLeaseStatusCommand(global *command.GlobalFlags) *cobra.Command {
	limit := 20
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Lists leases with their remaining TTL and keys, soonest to expire first",
		Long: `Lists leases with their remaining TTL and attached keys, sorted by expiry time.

Requires the root role if authentication is enabled. With -w json, the output is the LeasesResponse
message of kvd's API.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.CheckLimit(limit); err != nil {
				return err
			}
			req := &kvdpb.LeasesRequest{Limit: uint32(limit), Keys: true}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Leases, req, showLeases)
		},
	}
	cmd.Flags().IntVar(&limit, "limit", limit, "maximum number of rows")
	return cmd
}

func showLeases(w io.Writer, resp *kvdpb.LeasesResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "LEASE\tLEFT\tOF\tKEYS")
	for _, l := range resp.Leases {
		var keys []string
		for _, key := range l.Keys[:min(len(l.Keys), shownKeys)] {
			keys = append(keys, output.FormatKey(key))
		}
		if more := l.KeyCount - int64(len(keys)); more > 0 {
			keys = append(keys, fmt.Sprintf("(%d more)", more))
		}
		left := time.Duration(l.LeftSeconds * float64(time.Second)).Round(time.Second)
		fmt.Fprintf(columns, "%016x\t%s\t%s\t%s\n", l.Id, left, time.Duration(l.TtlSeconds)*time.Second, strings.Join(keys, ", "))
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
	fmt.Fprintf(&out, "%d of %s\n", len(resp.Leases), output.FormatCount(resp.Total, "lease"))
	_, err := io.WriteString(w, out.String())
	return err
}
