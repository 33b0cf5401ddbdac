package admincmd

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// NewLimitCommand returns `kvctl limit`.
func NewLimitCommand(global *command.GlobalFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "limit <subcommand>",
		Short: "Manages rate limits by key prefix and by user",
		Long: `Manages rate limits on requests, writes and bytes per second. A limit applies to a key prefix, a
user or both, and counts the traffic of all members together.

A request over the limit waits for up to 1 second and then fails with this error:
  etcdserver: too many requests

Lease keep-alives, deletions and compactions are never limited. Requires the root role if
authentication is enabled.`,
		GroupID: command.NewClusterMaintenanceGroup().ID,
	}
	cmd.AddCommand(newLimitSetCommand(global, &limitFlags{}), newLimitListCommand(global), &cobra.Command{
		Use: "remove <name>", Short: "Removes a rate limit", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &kvdpb.LimitRemoveRequest{Name: args[0]}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.RemoveLimit, req, func(w io.Writer, _ *kvdpb.LimitRemoveResponse) error {
				fmt.Fprintf(w, "Limit %s removed.\n", output.OneLine(args[0]))
				return nil
			})
		},
	})
	return cmd
}

// limitFlags holds the flags of `limit set`.
type limitFlags struct {
	prefix, user, bytes string
	requests, writes    uint64
}

func newLimitSetCommand(global *command.GlobalFlags, f *limitFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set <name>",
		Short: "Creates or updates a rate limit",
		Long: `Creates or updates a rate limit. Values that you do not specify stay unchanged, and a value of 0
removes that rate from the limit.

A new limit requires --prefix or --for-user. With both, it applies to requests that match both.`,
		Example: `  kvctl limit set team-a --prefix /team-a/ --writes 500 --requests 2000 --bytes 10MiB
  kvctl limit set batch --for-user batch --writes 100`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req, err := f.request(args[0], cmd.Flags().Changed)
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			if req.Prefix == nil && req.User == nil && cmd.Flags().Changed("user") && !strings.Contains(global.User, ":") && global.Password == "" {
				fmt.Fprintln(cmd.ErrOrStderr(),
					"Note: --user is the user that you log in as; use --for-user to choose the user that the limit applies to")
			}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.SetLimit, req, func(w io.Writer, resp *kvdpb.LimitSetResponse) error {
				fmt.Fprintln(w, limitWords(resp.Limit))
				return nil
			})
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&f.prefix, "prefix", "", "limit requests for keys with this prefix; '' matches all keys")
	flags.StringVar(&f.user, "for-user", "", "limit requests from this user; '' matches all users")
	flags.Uint64Var(&f.requests, "requests", 0, "maximum operations per second, counting reads and writes")
	flags.Uint64Var(&f.writes, "writes", 0, "maximum writes per second")
	flags.StringVar(&f.bytes, "bytes", "", "maximum bytes read and written per second, such as 10MiB")
	return cmd
}

// request builds the request from the flags. given reports whether a flag was specified.
func (f *limitFlags) request(name string, given func(flag string) bool) (*kvdpb.LimitSetRequest, error) {
	req := &kvdpb.LimitSetRequest{Name: name}
	if given("prefix") {
		req.Prefix = []byte{}
		if f.prefix != "" {
			var err error
			if req.Prefix, err = cli.ParseKey(f.prefix, false); err != nil {
				return nil, err
			}
		}
	}
	if given("for-user") {
		req.User = &f.user
	}
	if given("requests") {
		req.Requests = &f.requests
	}
	if given("writes") {
		req.Writes = &f.writes
	}
	if given("bytes") {
		n, err := textutil.ParseRate(f.bytes)
		if err != nil {
			return nil, fmt.Errorf("--bytes: %w", err)
		}
		req.Bytes = &n
	}
	if req.Prefix == nil && req.User == nil && req.Requests == nil && req.Writes == nil && req.Bytes == nil {
		return nil, errors.New("no values specified: see kvctl limit set --help")
	}
	return req, nil
}

func newLimitListCommand(global *command.GlobalFlags) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "Lists rate limits and their current usage",
		Long: `Lists all rate limits, their usage in the last few seconds, and how many requests they have delayed
or rejected since the members started. With -w json, the output is the LimitsResponse message of
kvd's API.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Limits, &kvdpb.LimitsRequest{}, showLimits)
		},
	}
}

// limitSubject describes the keys and the user that a rate limit applies to.
func limitSubject(l *kvdpb.Limit) string {
	var words []string
	if len(l.Prefix) > 0 {
		words = append(words, "keys "+output.FormatKey(l.Prefix))
	}
	if l.User != "" {
		words = append(words, "user "+output.OneLine(l.User))
	}
	if len(words) == 0 {
		return "everybody"
	}
	return strings.Join(words, ", ")
}

// limitAmount formats n as a byte size for a byte limit, and as a plain number for a request or
// write limit.
func limitAmount(m kvdpb.LimitUse_Measure, n float64) string {
	if m == kvdpb.LimitUse_BYTES {
		return humanize.IBytes(uint64(n))
	}
	return output.FormatRate(n)
}

// limitNumber returns the requests, writes or bytes per second (as selected by m) that a limit
// allows.
func limitNumber(l *kvdpb.Limit, m kvdpb.LimitUse_Measure) uint64 {
	return map[kvdpb.LimitUse_Measure]uint64{
		kvdpb.LimitUse_REQUESTS: l.GetRequests(), kvdpb.LimitUse_WRITES: l.GetWrites(), kvdpb.LimitUse_BYTES: l.GetBytes(),
	}[m]
}

func limitWords(l *kvdpb.Limit) string {
	var numbers []string
	for _, m := range []kvdpb.LimitUse_Measure{kvdpb.LimitUse_REQUESTS, kvdpb.LimitUse_WRITES, kvdpb.LimitUse_BYTES} {
		if n := limitNumber(l, m); n > 0 {
			number := limitAmount(m, float64(n))
			if m != kvdpb.LimitUse_BYTES { // a byte size already includes its unit
				number += " " + strings.ToLower(m.String())
			}
			numbers = append(numbers, number)
		}
	}
	return fmt.Sprintf("%s (%s): %s per second", output.OneLine(l.GetName()), limitSubject(l), strings.Join(numbers, ", "))
}

func showLimits(w io.Writer, resp *kvdpb.LimitsResponse) error {
	var out strings.Builder
	columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "NAME\tFOR\tCOUNTS\tALLOWED/S\tUSED/S\tWAITED\tREFUSED")
	for _, l := range resp.Limits {
		for _, u := range l.Uses {
			refused := fmt.Sprint(u.Refused)
			if u.RefusedPerSecond > 0 {
				refused += fmt.Sprintf(" (now %s per second)", output.FormatRate(u.RefusedPerSecond))
			}
			fmt.Fprintf(columns, "%s\t%s\t%s\t%s\t%s\t%d\t%s\n", output.OneLine(l.Limit.GetName()), limitSubject(l.Limit), strings.ToLower(u.Measure.String()),
				limitAmount(u.Measure, float64(limitNumber(l.Limit, u.Measure))), limitAmount(u.Measure, u.UsedPerSecond), u.Waited, refused)
		}
	}
	if len(resp.Limits) == 0 {
		fmt.Fprintln(columns, "(no limits)")
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
	return output.WriteReport(w, &out, resp.Silent)
}
