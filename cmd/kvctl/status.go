package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// refreshEvery is the refresh interval of --watch.
const refreshEvery = 2 * time.Second

// errUnhealthy makes kvctl status exit with code 1, after it has printed the problems.
var errUnhealthy = errors.New("the cluster is unhealthy")

func newStatusCommand(global *command.GlobalFlags) *cobra.Command {
	watch := false
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Shows cluster health, any problems, and how to fix them",
		Long: `Shows cluster health: problems and the next step for each, members, the leader, shards, disks,
certificates and automatic operations in progress.

kvctl queries all endpoints and uses the first response from a member that has quorum. With -w json,
the output is the StatusResponse message of kvd's API.

Exit codes: 0 healthy, 1 unhealthy, 2 status unknown.`,
		Args:    cobra.NoArgs,
		GroupID: shardGroup,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return runStatus(cmd, global, watch, 0, showCondition)
		},
	}
	cmd.Flags().BoolVar(&watch, "watch", false, "refresh every 2 seconds until interrupted")
	return cmd
}

// runStatus prints the status, once or repeatedly.
func runStatus(cmd *cobra.Command, global *command.GlobalFlags, watch bool, busiest int, show func(io.Writer, *kvdpb.StatusResponse) error) error {
	a, err := newStatusQuery(cmd, global)
	if err != nil {
		return err
	}
	switch global.OutputFormat {
	case "simple", "table":
	case "json":
		show = showConditionJSON
	default:
		return &codedError{cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json")}
	}
	if relayed(global) {
		show = forOlderMembers(clusterOf(cmd), show)
	}
	if !watch {
		s, err := a.status(cmd.Context(), busiest)
		if err != nil {
			return err
		}
		if err := show(cmd.OutOrStdout(), s); err != nil || busiest > 0 || len(s.Problems) == 0 {
			return err
		}
		cmd.SilenceErrors = true
		return &codedError{cobrautl.ExitError, errUnhealthy}
	}
	return redraw(cmd.Context(), cmd.OutOrStdout(), func(ctx context.Context, out io.Writer) error {
		s, err := a.status(ctx, busiest)
		if err != nil {
			_, err = fmt.Fprintf(out, "Cluster status is unknown: %v\n", err)
			return err
		}
		return show(out, s)
	})
}

// redraw draws a screen periodically until ctx ends. On a terminal it overwrites the last one.
func redraw(ctx context.Context, out io.Writer, draw func(context.Context, io.Writer) error) error {
	const clear = "\x1b[H\x1b[2J"
	for {
		var screen bytes.Buffer
		if terminal(out) {
			screen.WriteString(clear)
		}
		if err := draw(ctx, &screen); err != nil {
			return err
		}
		if ctx.Err() != nil {
			return nil
		}
		if _, err := out.Write(screen.Bytes()); err != nil {
			return err
		}
		if !timeutil.Sleep(ctx, refreshEvery) {
			return nil
		}
	}
}

func showConditionJSON(out io.Writer, s *kvdpb.StatusResponse) error { return showMessage(out, s) }

// showMessage prints a response as one line of JSON.
func showMessage(out io.Writer, m proto.Message) error {
	text, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: true}.Marshal(m)
	if err != nil {
		return err
	}
	var line bytes.Buffer
	if err := json.Compact(&line, text); err != nil { // protojson's whitespace differs between builds
		return err
	}
	line.WriteByte('\n')
	_, err = out.Write(line.Bytes())
	return err
}
