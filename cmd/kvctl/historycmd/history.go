package historycmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// errNoHistory means that the endpoint lacks the History service.
var errNoHistory = errors.New("the endpoint does not support history: it is not kvd, or runs an older release")

func explainHistoryError(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return errNoHistory
	}
	return err
}

// NewHistoryCommand returns `kvctl history`.
func NewHistoryCommand(global *command.GlobalFlags) *cobra.Command {
	limit, before, prefix := 20, int64(0), false
	cmd := &cobra.Command{
		Use:   "history <key>",
		Short: "Shows when and by whom a key or prefix was written and deleted, newest first",
		Long: `Shows each version of a key that is still in history: its time, revision and size, and the user and address that wrote it.
To see a value, run "kvctl get <key> --rev <revision>". Times are in this machine's zone and accurate to one second.
Versions from before the last compaction need the root role.

A key that begins with a double quote is parsed as a Go string, as in "kvctl shard". With -w json, the output is a
HistoryVersionsResponse message of kvd's API.

With --prefix, it shows one line for each revision that changed keys with the prefix, back to the last compaction. The
JSON output then lists these revisions in "changes".`,
		Example: `  kvctl history /registry/secrets/prod/db
  kvctl history --prefix /app/users/`,
		Args:    cobra.ExactArgs(1),
		GroupID: cli.RecoveryGroupID,
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := cli.CheckLimit(limit); err != nil {
				return err
			}
			if prefix {
				return runPrefixHistory(cmd, global, args, before, limit)
			}
			key, err := cli.ParseKey(args[0], false)
			if err != nil {
				return err
			}
			return cli.WithFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
				resp, err := kvdpb.NewHistoryClient(client.ActiveConnection()).Versions(ctx,
					&kvdpb.HistoryVersionsRequest{Key: key, Limit: uint32(limit), Before: before})
				switch {
				case err != nil:
					return explainHistoryError(err)
				case asJSON:
					return output.WriteJSON(cmd.OutOrStdout(), resp)
				}
				return showHistory(cmd.OutOrStdout(), resp)
			})
		},
	}
	cmd.Flags().IntVar(&limit, "limit", limit, "the maximum number of versions to show")
	cmd.Flags().Int64Var(&before, "before", 0, "show only versions before this revision, to get the next page")
	cmd.Flags().BoolVar(&prefix, "prefix", false, "show the changes of all keys with this prefix")
	return cmd
}

func runPrefixHistory(cmd *cobra.Command, global *command.GlobalFlags, args []string, before int64, limit int) error {
	prefix, err := cli.ParsePrefix(args)
	if err != nil {
		return err
	}
	if before < 0 {
		return fmt.Errorf("--before %d is not a valid revision", before)
	}
	return cli.WithFormat(cmd, global, func(_ context.Context, client *clientv3.Client, asJSON bool) error {
		cli.SetDefaultTimeout(cmd, global, prefixTimeout) // only now, so that an unreachable cluster fails quickly
		ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
		defer cancel()
		h, err := readPrefixHistory(ctx, client, prefix, before, limit)
		switch {
		case err != nil:
			return explainHistoryError(err)
		case asJSON:
			return json.NewEncoder(cmd.OutOrStdout()).Encode(h)
		}
		return h.show(cmd.OutOrStdout(), cli.SelectedCluster(cmd), prefix)
	})
}

// showMillis formats the time of a revision, which is 0 if it is unknown.
func showMillis(ms int64) string {
	if ms <= 0 {
		return "?"
	}
	return output.FormatTime(time.UnixMilli(ms))
}

func showHistory(w io.Writer, resp *kvdpb.HistoryVersionsResponse) error {
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "TIME\tREVISION\tWHAT\tVERSION\tSIZE\tLEASE\tWHO\tFROM")
	for _, v := range resp.Versions {
		when := showMillis(v.GetMoment().GetUnixMillis())
		if v.Deleted {
			fmt.Fprintf(columns, "%s\t%d\tdeleted\t\t\t\t%s\t%s\n", when, v.GetMoment().GetRevision(),
				showWriter(v.Writer), output.OneLine(v.GetWriter().GetAddress()))
			continue
		}
		what, lease := "changed", ""
		if v.Version == 1 {
			what = "created"
		}
		if v.Lease != 0 {
			lease = fmt.Sprintf("%016x", v.Lease)
		}
		fmt.Fprintf(columns, "%s\t%d\t%s\t%d\t%s\t%s\t%s\t%s\n", when, v.GetMoment().GetRevision(), what, v.Version, output.FormatSize(v.ValueBytes), lease,
			showWriter(v.Writer), output.OneLine(v.GetWriter().GetAddress()))
	}
	switch {
	case resp.Next > 0:
		fmt.Fprintf(columns, "(more with --before %d)\n", resp.Next)
	case len(resp.Versions) == 0:
		fmt.Fprintf(columns, "(no changes since revision %d, where history begins; for the keys below a prefix, add --prefix)\n", resp.Oldest)
	case resp.Oldest > 1:
		fmt.Fprintf(columns, "(history begins at revision %d)\n", resp.Oldest)
	}
	return columns.Flush()
}

// showWriter formats the user who wrote a key version, followed by the cause if it was not an
// ordinary client write.
func showWriter(w *kvdpb.HistoryWriter) string {
	who := ""
	if user := w.GetUser(); user != "" {
		who = output.FormatKey([]byte(user))
	}
	if cause := w.GetCause(); cause != kvdpb.HistoryWriter_CLIENT {
		who += " (" + strings.ToLower(strings.ReplaceAll(cause.String(), "_", " ")) + ")"
	}
	return strings.TrimSpace(who)
}

// findPointInTime returns the revision that was current at the time given in text. If the time is
// ambiguous, the error lists the candidate revisions. byRevision is the flag, such as --rev, that
// the error suggests for selecting one of them.
func findPointInTime(ctx context.Context, history kvdpb.HistoryClient, text, byRevision string, now time.Time) (*kvdpb.HistoryMoment, error) {
	times, err := cli.ParseTimeCandidates(text, now)
	if err != nil {
		return nil, err
	}
	var moments []*kvdpb.HistoryMoment
	for _, t := range times {
		resp, err := history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: t.UnixMilli()}})
		switch status.Code(err) {
		case codes.OK:
			for _, m := range resp.Moments {
				if !slices.ContainsFunc(moments, func(known *kvdpb.HistoryMoment) bool { return known.Revision == m.Revision }) {
					moments = append(moments, m)
				}
			}
		case codes.OutOfRange:
			return nil, fmt.Errorf("%s: %s", output.FormatTime(t), strings.TrimPrefix(status.Convert(err).Message(), "kvd: "))
		default:
			return nil, err
		}
	}
	if len(moments) == 1 {
		// Return the time that the user requested. It is more useful to display than the time at
		// which the revision was written.
		return &kvdpb.HistoryMoment{Revision: moments[0].Revision, UnixMillis: times[0].UnixMilli()}, nil
	}
	var lines strings.Builder
	for _, m := range moments {
		fmt.Fprintf(&lines, "\n  %s %d  %s", byRevision, m.Revision, output.FormatTime(time.UnixMilli(m.UnixMillis).In(now.Location())))
	}
	return nil, fmt.Errorf("%w. Choose one:%s", cli.ErrAmbiguousTime, lines.String())
}
