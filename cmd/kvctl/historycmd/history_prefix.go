package historycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// prefixTimeout is the default timeout with --prefix, which may search all of history.
	prefixTimeout = 10 * time.Minute
	// caughtUpInterval is how often a watch is asked whether it has delivered all events.
	caughtUpInterval = 50 * time.Millisecond
)

// prefixHistory is the result of `history --prefix`, and its JSON output.
type prefixHistory struct {
	Changes []*prefixChange `json:"changes"`
	// Next is the value of --before for the next page, or 0.
	Next int64 `json:"next"`
	// Oldest is the oldest revision that can be listed. Retained history begins at Retained.
	Oldest   int64 `json:"oldest"`
	Retained int64 `json:"retained"`
}

// prefixChange summarizes one revision, so that a mass deletion takes one line.
type prefixChange struct {
	Revision   int64  `json:"revision"`
	UnixMillis int64  `json:"unix_millis"`
	Created    int64  `json:"created"`
	Changed    int64  `json:"changed"`
	Deleted    int64  `json:"deleted"`
	FirstKey   []byte `json:"first_key"`
	User       string `json:"user"`
	Address    string `json:"address"`
	Cause      string `json:"cause"`
	writer     *kvdpb.HistoryWriter
}

// readPrefixHistory returns the newest revisions that changed a prefix. Watches only run forward,
// so it reads ever larger windows of revisions, from the newest to the oldest.
func readPrefixHistory(ctx context.Context, client *clientv3.Client, prefix []byte, before int64, limit int) (*prefixHistory, error) {
	history := kvdpb.NewHistoryClient(client.ActiveConnection())
	reach, err := history.Reach(ctx, &kvdpb.HistoryReachRequest{})
	if err != nil {
		return nil, err
	}
	h := &prefixHistory{Changes: []*prefixChange{}}
	h.setBounds(reach)
	newest := reach.Newest.GetRevision()
	if before > 0 {
		newest = min(newest, before-1)
	}
	for to, window := newest, int64(limit); to >= h.Oldest && len(h.Changes) <= limit; {
		activity.From(ctx).Count("Searching revisions", newest-to, newest-h.Oldest+1)
		from := max(to-window, h.Oldest)
		found, err := readChanges(ctx, client, prefix, from, to, limit+1)
		if errors.Is(err, rpctypes.ErrCompacted) {
			// A compaction has overtaken the search. Read what is left of the window.
			if now, err := history.Reach(ctx, &kvdpb.HistoryReachRequest{}); err == nil && now.CompactRevision > from {
				h.setBounds(now)
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		slices.Reverse(found)
		h.Changes, to, window = append(h.Changes, found...), from-1, 8*window
	}
	if len(h.Changes) > limit {
		h.Changes, h.Next = h.Changes[:limit], h.Changes[limit-1].Revision
	}
	for _, c := range h.Changes {
		resp, err := history.Versions(ctx, &kvdpb.HistoryVersionsRequest{Key: c.FirstKey, Before: c.Revision + 1, Limit: 1})
		if err != nil {
			return nil, err
		}
		if v := resp.Versions; len(v) > 0 && v[0].Moment.GetRevision() == c.Revision {
			c.UnixMillis, c.writer = v[0].Moment.GetUnixMillis(), v[0].Writer
		}
		if c.writer != nil {
			c.User, c.Address, c.Cause = c.writer.User, c.writer.Address, c.writer.Cause.String()
		}
	}
	return h, nil
}

func (h *prefixHistory) setBounds(reach *kvdpb.HistoryReachResponse) {
	h.Oldest, h.Retained = max(reach.CompactRevision, 1), max(reach.Oldest.GetRevision(), 1)
}

// readChanges returns the last limit changes of the revisions from to to, oldest first.
func readChanges(ctx context.Context, client *clientv3.Client, prefix []byte, from, to int64, limit int) (found []*prefixChange, _ error) {
	// On a shared stream, a late progress notification of the previous watch would end this one.
	watcher := clientv3.NewWatcher(client)
	defer watcher.Close()
	ctx = reqctx.RequestPastOnly(ctx)
	responses := watcher.Watch(ctx, string(prefix), clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithFragment())
	for {
		select {
		case <-time.After(caughtUpInterval):
			if err := watcher.RequestProgress(ctx); err != nil {
				return nil, err
			}
		case resp, open := <-responses:
			if !open || resp.Err() != nil {
				return nil, cmp.Or(ctx.Err(), resp.Err(), errors.New("the member closed the watch"))
			}
			for _, e := range resp.Events {
				if e.Kv.ModRevision > to {
					return found, nil
				}
				if len(found) == 0 || found[len(found)-1].Revision != e.Kv.ModRevision {
					found = append(found[max(len(found)+1-limit, 0):], &prefixChange{Revision: e.Kv.ModRevision, FirstKey: e.Kv.Key})
				}
				found[len(found)-1].count(e)
			}
			if resp.IsProgressNotify() && resp.Header.Revision >= to {
				return found, nil
			}
		}
	}
}

func (c *prefixChange) count(e *clientv3.Event) {
	switch {
	case e.IsCreate():
		c.Created++
	case e.IsModify():
		c.Changed++
	default:
		c.Deleted++
	}
}

func (h *prefixHistory) show(w io.Writer, cluster textutil.CommandTarget, prefix []byte) error {
	columns := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(columns, "TIME\tREVISION\tCREATED\tCHANGED\tDELETED\tWHO\tFROM\tFIRST KEY")
	for _, c := range h.Changes {
		fmt.Fprintf(columns, "%s\t%d\t%d\t%d\t%d\t%s\t%s\t%s\n", showMillis(c.UnixMillis), c.Revision, c.Created, c.Changed, c.Deleted,
			showWriter(c.writer), output.OneLine(c.Address), output.FormatKey(c.FirstKey))
	}
	switch {
	case h.Next > 0:
		fmt.Fprintf(columns, "(more with --before %d)\n", h.Next)
	case h.Retained < h.Oldest:
		fmt.Fprintf(columns, "(revisions before %d are compacted and not listed; to see their net changes, run: %s)\n",
			h.Oldest, undoLine(cluster, &kvdpb.UndoRequest{Prefix: prefix, To: h.Retained, Until: h.Oldest}, " --dry-run"))
	case len(h.Changes) == 0:
		fmt.Fprintf(columns, "(no changes found; history begins at revision %d)\n", h.Oldest)
	case h.Oldest > 1:
		fmt.Fprintf(columns, "(history begins at revision %d)\n", h.Oldest)
	}
	return columns.Flush()
}
