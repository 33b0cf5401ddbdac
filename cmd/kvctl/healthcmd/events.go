package healthcmd

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const kindNames = "problem, leader, member, alarm, setting, scheduler, shard or tenant"

type filters struct {
	limit        int
	since, until string
	kinds        []string
	shard        uint64
	warnings     bool
}

// NewEventsCommand returns the command events.
func NewEventsCommand(global *command.GlobalFlags) *cobra.Command {
	var f filters
	cmd := &cobra.Command{
		Use:   "events",
		Short: "Lists problems, leader changes, lost members, alarms and automatic operations",
		Long: `Lists what has happened in the cluster, oldest first: the start and end of every problem that
"kvctl status" reports, leader changes, lost and returned members, alarms, setting changes, and the
scheduler's decisions with their reasons and results. Warnings are marked with "!".

The command works on a member that has lost quorum. A member that has started without quorum responds
after 10 election timeouts. Until then, read kvd-events.jsonl in its data directory.

` + cli.TimeHelp + `

Requires the root role if authentication is enabled. With -w json, the output is the
EventListResponse message of kvd's API, with the newest event first.`,
		Args:    cobra.NoArgs,
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, _ []string) error {
			req, err := f.request(time.Now())
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			return cli.WithFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
				resp, err := kvdpb.NewEventAdminClient(client.ActiveConnection()).List(ctx, req)
				if err != nil {
					return err
				}
				if asJSON {
					return output.WriteJSON(cmd.OutOrStdout(), resp)
				}
				return show(cmd.OutOrStdout(), req, resp)
			})
		},
	}
	flags := cmd.Flags()
	flags.IntVar(&f.limit, "limit", 100, "maximum number of events; the newest are shown")
	flags.StringVar(&f.since, "since", "", "only events from this time on, such as 14:05, or 12h for 12 hours ago")
	flags.StringVar(&f.until, "until", "", "only events up to this time")
	flags.StringSliceVar(&f.kinds, "kind", nil, "only events of these kinds: "+kindNames)
	flags.Uint64Var(&f.shard, "shard", 0, "only events of this shard")
	flags.BoolVar(&f.warnings, "warnings", false, "only failures and losses")
	return cmd
}

func (f filters) request(now time.Time) (*kvdpb.EventListRequest, error) {
	if f.limit < 1 || f.limit > eventlog.MaxListed {
		return nil, fmt.Errorf("--limit is %d: it must be between 1 and %d", f.limit, eventlog.MaxListed)
	}
	req := &kvdpb.EventListRequest{Limit: uint32(f.limit), Shard: f.shard, OnlyWarnings: f.warnings}
	for _, name := range f.kinds {
		kind := kvdpb.ClusterEvent_Kind_value[strings.ToUpper(strings.TrimSpace(name))]
		if kind == 0 {
			return nil, fmt.Errorf("--kind is %q: it must be %s", name, kindNames)
		}
		req.Kinds = append(req.Kinds, kvdpb.ClusterEvent_Kind(kind))
	}
	if f.since != "" {
		since, err := cli.ParseTime(f.since, now)
		if err != nil {
			return nil, fmt.Errorf("--since: %w", err)
		}
		req.SinceUnixMicros = since.UnixMicro()
	}
	if f.until != "" {
		until, err := cli.ParseTime(f.until, now)
		if err != nil {
			return nil, fmt.Errorf("--until: %w", err)
		}
		// Include the whole second, so that a time copied from the output selects its event.
		req.UntilUnixMicros = until.Truncate(time.Second).Add(time.Second).UnixMicro() - 1
		if req.UntilUnixMicros < req.SinceUnixMicros {
			return nil, fmt.Errorf("the time range %s ends before it starts: add a date, or omit --until to list events up to now", timeRange(req))
		}
	}
	return req, nil
}

// timeRange describes the times that a request selects, or returns "" if it selects all. A time of
// day can mean yesterday, so the text includes the dates.
func timeRange(req *kvdpb.EventListRequest) string {
	var bounds []string
	if req.SinceUnixMicros != 0 {
		bounds = append(bounds, "from "+output.FormatTime(time.UnixMicro(req.SinceUnixMicros)))
	}
	if req.UntilUnixMicros != 0 {
		bounds = append(bounds, "until "+output.FormatTime(time.UnixMicro(req.UntilUnixMicros)))
	}
	return strings.Join(bounds, " ")
}

func show(w io.Writer, req *kvdpb.EventListRequest, resp *kvdpb.EventListResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "TIME\tKIND\tEVENT")
	for _, e := range slices.Backward(resp.Events) {
		kind := strings.ToLower(e.Kind.String())
		if e.Warning {
			kind += " !"
		}
		fmt.Fprintf(columns, "%s\t%s\t%s\n", output.FormatTime(time.UnixMicro(e.UnixMicros)), kind, output.OneLine(describe(e)))
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
	if len(resp.Events) == 0 {
		out.WriteString("(no events match)\n")
		if times := timeRange(req); times != "" {
			fmt.Fprintf(&out, "The time range was: %s.\n", times)
		}
	}
	if resp.More {
		out.WriteString("Older events are not shown: raise --limit, or set --until.\n")
	}
	return output.WriteReport(w, &out, resp.Silent)
}

func describe(e *kvdpb.ClusterEvent) string {
	text := e.Message
	if e.Reason != "" {
		text += ": " + e.Reason
	}
	if e.Result != kvdpb.ClusterEvent_NONE {
		text += " (" + strings.ToLower(strings.ReplaceAll(e.Result.String(), "_", " ")) + ")"
	}
	if e.Error != "" {
		text += ": " + e.Error
	}
	return text
}
