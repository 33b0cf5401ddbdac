package healthcmd

import (
	"cmp"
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

func newSlowCommand(global *command.GlobalFlags) *cobra.Command {
	limit, watches := 20, false
	cmd := &cobra.Command{
		Use:   "slow",
		Short: "Shows the slowest recent requests, or lagging watches",
		Long: `Shows the slowest requests of the last 5 to 10 minutes across all members, and where their time was
spent. Values are not recorded.

For single-shard writes, the time is broken down into:
  other writes     waiting for earlier writes to the same keys
  queue            waiting for a revision and for the previous batch
  commit           replicating to a quorum and applying
  elsewhere        traveling to the shard's owner and back, or waiting for an owner

Other requests show one of:
  the owner        served by the owner of one shard
  several shards   coordinated across shards
  an operation     a cluster operation

With --watches, the command lists watches instead, with lagging watches first.

Requires the root role if authentication is enabled. With -w json, the output is the
RequestsResponse message of kvd's API, which also lists the busiest clients and users, or
WatchesResponse.`,
		Args:    cobra.NoArgs,
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := cli.CheckLimit(limit); err != nil {
				return err
			}
			if watches {
				req := &kvdpb.WatchesRequest{Limit: uint32(limit)}
				return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Watches, req, showWatches)
			}
			req := &kvdpb.RequestsRequest{Limit: uint32(limit)}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Requests, req, showSlow)
		},
	}
	cmd.Flags().IntVar(&limit, "limit", limit, "maximum number of rows")
	cmd.Flags().BoolVar(&watches, "watches", false, "show watches instead of requests")
	return cmd
}

// seconds formats a duration with about three significant digits.
func seconds(s float64) string {
	d := time.Duration(s * float64(time.Second))
	for _, unit := range []time.Duration{time.Second, time.Millisecond, time.Microsecond} {
		if d >= unit {
			return d.Round(unit / 100).String()
		}
	}
	return d.String()
}

// caller formats the sender of a request as user@address, or only the address if there is no user.
func caller(user, address string) string {
	if user == "" {
		return output.OneLine(address)
	}
	return output.OneLine(user) + "@" + output.OneLine(address)
}

var partNames = map[kvdpb.RequestPart_Kind]string{
	kvdpb.RequestPart_LATCHED: "other writes", kvdpb.RequestPart_QUEUED: "queue",
	kvdpb.RequestPart_COMMITTED: "commit", kvdpb.RequestPart_ELSEWHERE: "elsewhere",
	kvdpb.RequestPart_SERVED: "the owner", kvdpb.RequestPart_SEVERAL_SHARDS: "several shards", kvdpb.RequestPart_OPERATION: "an operation",
}

func showSlow(w io.Writer, resp *kvdpb.RequestsResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "TOOK\tAGO\tMETHOD\tKEY\tCLIENT\tOWNER\tSPENT ON")
	for _, s := range resp.Slowest {
		key, owner := "", ""
		if len(s.Key) > 0 {
			key = output.FormatKey(s.Key)
		}
		if len(s.RangeEnd) > 0 {
			key += " …"
		}
		if s.OwnerMemberId != 0 {
			owner = output.MemberName(s.OwnerMemberName, s.OwnerMemberId)
		}
		var spent []string
		for _, p := range s.Parts {
			if p.Seconds >= s.Seconds/100 && partNames[p.Kind] != "" {
				spent = append(spent, partNames[p.Kind]+" "+seconds(p.Seconds))
			}
		}
		if s.Error != "" {
			spent = append(spent, "failed: "+output.OneLine(s.Error))
		}
		fmt.Fprintf(columns, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", seconds(s.Seconds), time.Duration(s.SecondsAgo*float64(time.Second)).Round(time.Second),
			output.OneLine(s.Method), key, caller(s.User, s.Client), owner, strings.Join(spent, ", "))
	}
	if len(resp.Slowest) == 0 {
		fmt.Fprintln(columns, "(no recent request took 1 ms or longer)")
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
	return output.WriteReport(w, &out, resp.Silent)
}

var phaseNames = map[kvdpb.WatchState_Phase]string{
	kvdpb.WatchState_LIVE: "live", kvdpb.WatchState_CATCHING_UP: "reads history", kvdpb.WatchState_STALLED: "client is slow",
}

func showWatches(w io.Writer, resp *kvdpb.WatchesResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "BEHIND\tSTATE\tQUEUED\tKEY\tCLIENT\tMEMBER\tOPEN")
	for _, one := range resp.Watches {
		key := output.FormatKey(one.Key)
		if len(one.RangeEnd) > 0 {
			key += " …"
		}
		state := cmp.Or(phaseNames[one.Phase], "?")
		fmt.Fprintf(columns, "%d\t%s\t%s\t%s\t%s\t%s\t%s\n", one.Behind, state, output.FormatSize(one.QueuedBytes), key, caller(one.User, one.Client),
			output.MemberName(one.MemberName, one.MemberId), time.Duration(one.Seconds*float64(time.Second)).Round(time.Second))
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
	fmt.Fprintf(&out, "%d of %s\n", len(resp.Watches), output.FormatCount(resp.Total, "watch"))
	return output.WriteReport(w, &out, resp.Silent)
}
