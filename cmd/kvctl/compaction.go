package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// newCompactionCommand replaces etcdctl's physical compaction, which can take long, with one that
// has the same output but can explain a timeout.
func newCompactionCommand(global *command.GlobalFlags) *cobra.Command {
	compaction := command.NewCompactionCommand()
	etcdctl := compaction.Run
	compaction.Run = nil
	compaction.RunE = func(cmd *cobra.Command, args []string) error { return compactPhysically(cmd, global, args[0]) }
	cli.Operation{
		Phase: "Compacting",
		// Discarding the history is a second step, which ends with the request.
		Outcome: "The history may not have been discarded. Run the command again with a longer --command-timeout. " +
			"If it then reports that the revision has been compacted, the members free the space in the background.",
	}.Track(compaction)
	own := compaction.RunE
	compaction.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flag("physical").Value.String() == "true" && len(args) == 1 {
			return own(cmd, args)
		}
		return cli.Guarded(etcdctl, global)(cmd, args)
	}
	return compaction
}

func compactPhysically(cmd *cobra.Command, global *command.GlobalFlags, text string) error {
	client, err := cli.Connect(cmd, global)
	if err != nil {
		return err
	}
	defer client.Close()
	revision, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
	defer cancel()
	if _, err := client.Compact(ctx, revision, clientv3.WithCompactPhysical()); err != nil {
		return err
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), "compacted revision", revision)
	return err
}
