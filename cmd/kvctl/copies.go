package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/disk/transfer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// progressTimeout limits a status request that only serves to show progress.
const progressTimeout = 3 * time.Second

// copyLines describes the replica copies of one of the cluster's own shards, or all copies if shard
// is 0.
func copyLines(s *kvdpb.StatusResponse, shard uint64) (lines []string) {
	for _, m := range s.GetMembers() {
		for _, c := range m.Report.GetCopies() {
			if shard == 0 || c.Shard == shard && c.Tenant == "" {
				lines = append(lines, describeCopy(c, memberName(m.Name, m.MemberId)))
			}
		}
	}
	return lines
}

func describeCopy(c *kvdpb.ReplicaCopy, receiver string) string {
	text := transfer.Subject(c)
	if c.Sender != "" {
		text += " from " + c.Sender
	}
	text += " to " + receiver + ": " + showSize(c.DoneBytes)
	if c.TotalBytes > 0 {
		text += " of " + showSize(c.TotalBytes)
	}
	if c.BytesPerSecond > 0 {
		text += ", " + showSize(c.BytesPerSecond) + "/s"
	}
	if c.Stalled {
		text += ", stalled for " + showSpan(c.IdleSeconds)
	} else if c.LeftSeconds > 0 {
		text += ", " + showSpan(c.LeftSeconds) + " left"
	}
	if c.Attempts > 1 {
		text += fmt.Sprint(", attempt ", c.Attempts)
	}
	if c.Waiting != "" {
		text += ", waiting: " + c.Waiting
	}
	return oneLine(text)
}

// copyProgress reports on the replica copies that a command waits for.
type copyProgress struct {
	admin kvdpb.ShardAdminClient
	// shard selects the copies, as in copyLines.
	shard uint64
}

// status returns nil if the status is unavailable, because progress must not fail a command.
func (p copyProgress) status(ctx context.Context) *kvdpb.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, progressTimeout)
	defer cancel()
	s, _ := p.admin.Status(ctx, &kvdpb.StatusRequest{})
	return s
}

func (p copyProgress) lines(s *kvdpb.StatusResponse) []string {
	lines := copyLines(s, p.shard)
	for i, line := range lines {
		lines[i] = "Copying " + line
	}
	return firstLines(lines)
}

// follow prints the progress whenever it has changed, until stop is called. It prints only to a
// terminal.
func (p copyProgress) follow(ctx context.Context, w io.Writer) (stop func()) {
	if !terminal(w) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		last := ""
		for range timeutil.EveryAfter(ctx, refreshEvery) {
			if text := strings.Join(p.lines(p.status(ctx)), "\n"); text != "" && text != last {
				fmt.Fprintln(w, text)
				last = text
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

// appendTo returns a message followed by one line per copy.
func (p copyProgress) appendTo(message string, s *kvdpb.StatusResponse) string {
	return strings.Join(append([]string{message}, p.lines(s)...), "\n")
}

// requestTimedOut reports whether the client or the server stopped waiting for an operation.
func requestTimedOut(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded ||
		errors.Is(rpctypes.Error(err), rpctypes.ErrTimeout)
}
