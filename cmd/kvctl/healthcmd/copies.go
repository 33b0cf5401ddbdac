package healthcmd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// progressTimeout limits a status request that only serves to show progress.
const progressTimeout = 3 * time.Second

// copyLines describes the replica copies of one of the cluster's own shards, or all copies if shard
// is 0.
func copyLines(s *kvdpb.StatusResponse, shard uint64) (lines []string) {
	for _, m := range s.GetMembers() {
		for _, c := range m.Report.GetCopies() {
			if selects(shard, c) {
				lines = append(lines, describeCopy(c, output.MemberName(m.Name, m.MemberId)))
			}
		}
	}
	return lines
}

func selects(shard uint64, c *kvdpb.ReplicaCopy) bool {
	return shard == 0 || c.Shard == shard && c.Tenant == ""
}

func describeCopy(c *kvdpb.ReplicaCopy, receiver string) string {
	text := transfer.Subject(c)
	if c.Sender != "" {
		text += " from " + c.Sender
	}
	text += " to " + receiver + ": " + output.FormatSize(c.DoneBytes)
	if c.TotalBytes > 0 {
		text += " of " + output.FormatSize(c.TotalBytes)
	}
	if c.BytesPerSecond > 0 {
		text += ", " + output.FormatSize(c.BytesPerSecond) + "/s"
	}
	if c.Stalled {
		text += ", stalled for " + output.FormatSeconds(c.IdleSeconds)
	} else if c.LeftSeconds > 0 {
		text += ", " + output.FormatSeconds(c.LeftSeconds) + " left"
	}
	if c.Attempts > 1 {
		text += fmt.Sprint(", attempt ", c.Attempts)
	}
	if c.Waiting != "" {
		text += ", waiting: " + c.Waiting
	}
	return output.OneLine(text)
}

// CopyProgress reports on the replica copies that a command waits for.
type CopyProgress struct {
	Admin kvdpb.ShardAdminClient
	// Shard selects the copies, as in copyLines.
	Shard uint64
}

// Status returns nil if the status is unavailable, because progress must not fail a command.
func (p CopyProgress) Status(ctx context.Context) *kvdpb.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()
	s, _ := p.Admin.Status(ctx, &kvdpb.StatusRequest{})
	return s
}

func (p CopyProgress) lines(s *kvdpb.StatusResponse) []string {
	lines := copyLines(s, p.Shard)
	for i, line := range lines {
		lines[i] = "Copying " + line
	}
	return firstLines(lines)
}

// Follow reports the copies to the context's progress tracker, until stop is called. It queries the
// cluster only if w is a terminal.
func (p CopyProgress) Follow(ctx context.Context, w io.Writer) (stop func()) {
	if !output.IsTerminal(w) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		tracker := activity.From(ctx)
		idle := tracker.State().Phase
		told := ""
		for range timeutil.EveryAfter(ctx, output.RefreshInterval) {
			s := p.Status(ctx)
			// The reason for a stall would not fit on the progress line.
			if reason := p.stallReason(s); reason != "" && reason != told {
				output.Note(w, "a copy is waiting: "+output.OneLine(reason))
				told = reason
			}
			switch lines := copyLines(s, p.Shard); len(lines) {
			case 0:
				tracker.Phase(idle)
			case 1:
				tracker.Phase("Copying " + lines[0])
			default:
				tracker.Phase(fmt.Sprintf("%d copies; %s", len(lines), lines[0]))
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

// stallReason returns why the first waiting copy waits, or "" if none does.
func (p CopyProgress) stallReason(s *kvdpb.StatusResponse) string {
	for _, m := range s.GetMembers() {
		for _, c := range m.Report.GetCopies() {
			if selects(p.Shard, c) && c.Waiting != "" {
				return c.Waiting
			}
		}
	}
	return ""
}

// AppendTo returns a message followed by one line per copy.
func (p CopyProgress) AppendTo(message string, s *kvdpb.StatusResponse) string {
	return strings.Join(append([]string{message}, p.lines(s)...), "\n")
}
