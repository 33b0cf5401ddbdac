package healthcmd

import (
	"cmp"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// heatRows and heatColumns are the size of the heat map. Together with its key labels, the map
	// fits a terminal of 80 columns and 24 lines.
	heatRows, heatColumns = 18, 50
	// heatKeyWidth is the number of characters shown of each key.
	heatKeyWidth = 26
	maxSince     = 14 * 24 * time.Hour
	// heatClients is the number of clients that are listed.
	heatClients = 5
)

// shades are the characters for the heat map's cells, from no requests to the highest rate.
var shades = []rune(" ░▒▓█")

func newHeatCommand(global *command.GlobalFlags) *cobra.Command {
	since, ago, which := time.Hour, time.Duration(0), "all"
	cmd := &cobra.Command{
		Use:   "heat [prefix]",
		Short: "Shows a heat map of requests by key range over time",
		Long: `Draws a heat map of requests. Each row is a key range and each column is a time interval. Darker
cells have more requests, and each shade is about 5 times the previous one. Busy key ranges get more
rows, and a hot key gets its own. A cross next to a row marks the start of a shard.

The hottest keys and the clients with the most requests are listed below the map. Under heavy load,
the numbers are estimates.

Requires the root role if authentication is enabled. With -w json, the output is the HeatResponse
message of kvd's API.`,
		Args:    cobra.MaximumNArgs(1),
		GroupID: cli.GroupID,
		RunE: func(cmd *cobra.Command, args []string) error {
			if since < time.Minute || since > maxSince {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--since is %s: it must be between 1m and %s", since, maxSince))
			}
			if ago < 0 || ago > maxSince {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--ago is %s: it must be between 0 and %s", ago, maxSince))
			}
			if which != "all" && which != "reads" && which != "writes" {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--show is %q: it must be all, reads or writes", which))
			}
			prefix, err := cli.ParsePrefix(args)
			if err != nil {
				return err
			}
			req := &kvdpb.HeatRequest{Start: prefix, End: prefixEnd(prefix), Seconds: uint32(since / time.Second),
				Rows: heatRows, Columns: heatColumns, Clients: heatClients, SecondsAgo: uint32(ago / time.Second)}
			return cli.CallAdmin(cmd, global, kvdpb.ShardAdminClient.Heat, req, func(w io.Writer, resp *kvdpb.HeatResponse) error {
				return showHeat(w, resp, since, ago, which)
			})
		},
	}
	cmd.Flags().DurationVar(&since, "since", since, "length of the time range to show, at most 336h")
	cmd.Flags().DurationVar(&ago, "ago", ago, "end the time range this long before now")
	cmd.Flags().StringVar(&which, "show", which, "requests to show: all, reads or writes")
	return cmd
}

// prefixEnd returns the first key after all keys with a prefix, or empty if there is none.
func prefixEnd(prefix []byte) []byte {
	end := append([]byte(nil), prefix...)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return nil
}

// before formats a time in the past as an offset from now, such as "-1h".
func before(d time.Duration) string {
	if d == 0 {
		return "now"
	}
	text := d.String()
	for _, zero := range []string{"m0s", "h0m"} {
		if strings.HasSuffix(text, zero) {
			text = text[:len(text)-2]
		}
	}
	return "-" + text
}

func showHeat(w io.Writer, resp *kvdpb.HeatResponse, since, ago time.Duration, which string) error {
	rate := func(c *kvdpb.HeatColumn, row int) (sum float64) {
		if which != "writes" && row < len(c.Reads) {
			sum += float64(c.Reads[row])
		}
		if which != "reads" && row < len(c.Writes) {
			sum += float64(c.Writes[row])
		}
		return sum
	}
	most := 0.0
	for _, c := range resp.Columns {
		for row := range resp.Rows {
			most = max(most, rate(c, row))
		}
	}
	var out strings.Builder
	for i, row := range resp.Rows {
		key := output.FormatBound(row.Start, false, "start")
		if i > 0 && isOneKey(resp.Rows[i-1]) && !isOneKey(row) {
			key = "  (following keys)"
		}
		if utf8.RuneCountInString(key) > heatKeyWidth {
			key = string([]rune(key)[:heatKeyWidth-1]) + "…"
		}
		edge := '│'
		if row.Border {
			edge = '┼'
		}
		fmt.Fprintf(&out, "%-*s %c", heatKeyWidth, key, edge)
		for _, c := range resp.Columns {
			out.WriteRune(shade(rate(c, i), most))
		}
		out.WriteString("│\n")
	}
	begin, end := before(since+ago), before(ago)
	fmt.Fprintf(&out, "%*s%s%*s\n", heatKeyWidth+2, "", begin, max(len(resp.Columns)-len(begin), len(end)+1), end)
	if most == 0 {
		out.WriteString("No requests were recorded.\n")
	} else {
		fmt.Fprintf(&out, "%c is up to %s requests per second.\n", shades[len(shades)-1], output.FormatRate(most))
	}
	if observed := time.Duration(resp.ObservedSeconds) * time.Second; observed < since+ago {
		fmt.Fprintf(&out, "Members have only recorded the last %s; there is no earlier data.\n", observed)
	}
	showHotKeys(&out, resp, rate)
	if len(resp.Clients) > 0 {
		out.WriteString("\n")
		columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(columns, "READS/S\tWRITES/S\tCLIENT")
		for _, c := range resp.Clients {
			reads, writes := output.FormatTraffic(c.Traffic)
			fmt.Fprintf(columns, "%s\t%s\t%s\n", reads, writes, caller(c.User, c.Address))
		}
		_ = columns.Flush() // writing to a strings.Builder cannot fail
	}
	return output.WriteReport(w, &out, resp.Silent)
}

// isOneKey reports whether a row has a single key.
func isOneKey(row *kvdpb.HeatRow) bool { return string(row.End) == string(row.Start)+"\x00" }

// showHotKeys lists the keys that have their own row in the heat map. It prints their full names,
// busiest key first.
func showHotKeys(out *strings.Builder, resp *kvdpb.HeatResponse, rate func(*kvdpb.HeatColumn, int) float64) {
	type hotKey struct {
		name      []byte
		sum, peak float64
	}
	var hot []hotKey
	for i, row := range resp.Rows {
		key := hotKey{name: row.Start}
		for _, c := range resp.Columns {
			key.sum, key.peak = key.sum+rate(c, i), max(key.peak, rate(c, i))
		}
		if isOneKey(row) && key.sum > 0 {
			hot = append(hot, key)
		}
	}
	if len(hot) == 0 {
		return
	}
	slices.SortStableFunc(hot, func(a, b hotKey) int { return cmp.Compare(b.sum, a.sum) })
	out.WriteString("\n")
	columns := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "REQUESTS\tPEAK/S\tHOT KEY")
	for _, key := range hot {
		fmt.Fprintf(columns, "%.0f\t%s\t%s\n", key.sum*resp.ColumnSeconds, output.FormatRate(key.peak), output.FormatKey(key.name))
	}
	_ = columns.Flush() // writing to a strings.Builder cannot fail
}

// shade returns the heat map character for a request rate, on a logarithmic scale relative to the
// highest rate (most).
func shade(rate, most float64) rune {
	if rate <= 0 || most <= 0 {
		return shades[0]
	}
	darkest := len(shades) - 1
	return shades[max(darkest-int(math.Log(most/rate)/math.Log(5)), 1)]
}
