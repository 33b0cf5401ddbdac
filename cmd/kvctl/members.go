package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/healthcmd"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// newMemberCommand wraps etcdctl's member command to accept member names and to list versions.
func newMemberCommand(global *command.GlobalFlags) *cobra.Command {
	member := command.NewMemberCommand()
	for _, cmd := range member.Commands() {
		switch cmd.Name() {
		case "list":
			listVersions(cmd, global)
		case "promote":
			acceptMemberName(cmd, global, func(ctx context.Context, client *clientv3.Client, id uint64) error {
				response, err := client.MemberPromote(ctx, id)
				if err == nil {
					command.NewPrinter(global.OutputFormat, global.IsHex).MemberPromote(id, response)
				}
				return err
			})
		case "remove":
			extendMemberRemove(cmd, global)
		case "update":
			acceptMemberName(cmd, global, func(ctx context.Context, client *clientv3.Client, id uint64) error {
				urls, err := cmd.Flags().GetString("peer-urls")
				if err != nil {
					return err
				}
				if urls == "" {
					return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("member peer urls not provided"))
				}
				response, err := client.MemberUpdate(ctx, id, strings.Split(urls, ","))
				if err == nil {
					command.NewPrinter(global.OutputFormat, global.IsHex).MemberUpdate(id, response)
				}
				return err
			})
		}
	}
	member.AddCommand(healthcmd.NewSafeToStopCommand(global))
	return member
}

func newMoveLeaderCommand(global *command.GlobalFlags) *cobra.Command {
	move := command.NewMoveLeaderCommand()
	acceptMemberName(move, global, func(ctx context.Context, client *clientv3.Client, id uint64) error {
		return moveLeader(ctx, move, client, global, id)
	})
	return move
}

// moveLeader asks the leader to transfer leadership. The leader must be among the endpoints, and
// the other endpoints may be down.
func moveLeader(ctx context.Context, cmd *cobra.Command, client *clientv3.Client, global *command.GlobalFlags, id uint64) error {
	if cli.Relayed(global) {
		return moveTenantLeader(ctx, client, global, id)
	}
	config, err := cli.ClientConfig(cmd, global)
	if err != nil {
		return err
	}
	for i, cause := range cli.ReachEach(ctx, *config, global.DialTimeout) {
		if cause != nil {
			continue
		}
		status, err := client.Status(ctx, config.Endpoints[i])
		if err != nil || status.Header.GetMemberId() != status.Leader {
			continue
		}
		client.SetEndpoints(config.Endpoints[i])
		response, err := client.MoveLeader(ctx, id)
		if err == nil {
			command.NewPrinter(global.OutputFormat, global.IsHex).MoveLeader(status.Leader, id, response)
		}
		return err
	}
	return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("no leader endpoint given at %v", config.Endpoints))
}

// acceptMemberName makes a command that takes a member ID accept a member name too.
func acceptMemberName(cmd *cobra.Command, global *command.GlobalFlags, act func(context.Context, *clientv3.Client, uint64) error) {
	cmd.Use = strings.NewReplacer("<memberID>", "<member>", "<transferee-member-id>", "<member>").Replace(cmd.Use)
	cmd.Long = strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short)) + "\n" + cli.MemberHelp
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		client, err := cli.Connect(cmd, global)
		if err != nil {
			return err
		}
		defer client.Close()
		if len(args) != 1 {
			cmd.SilenceUsage = false
			return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("%s requires exactly one member name or ID", cmd.Name()))
		}
		if command.NewPrinter(global.OutputFormat, global.IsHex) == nil {
			return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format"))
		}
		cmd.SilenceUsage = true // later errors are not usage errors
		ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
		defer cancel()
		id, err := cli.FindAnyMemberID(ctx, client, args[0])
		if err != nil {
			return err
		}
		err = act(ctx, client, id)
		if said := status.Convert(err).Message(); strings.HasPrefix(said, "kvd: ") {
			return errors.New(strings.TrimPrefix(said, "kvd: ")) // without gRPC's "rpc error" prefix
		}
		return err
	}
}

// tolerateMissing adds --if-exists, for scripts that may run twice.
func tolerateMissing(cmd *cobra.Command) {
	ifExists := cmd.Flags().Bool("if-exists", false, "succeed if the cluster has no such member")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if *ifExists && (errors.Is(err, cli.ErrNoMember) || errors.Is(err, rpctypes.ErrMemberNotFound)) {
			_, err = fmt.Fprintln(cmd.ErrOrStderr(), "Nothing to do:", err)
		}
		return err
	}
}

// moveTenantLeader transfers a tenant's leadership to the given member. Unlike etcd's MoveLeader,
// it works through any member, so the connection need not lead to the current leader.
func moveTenantLeader(ctx context.Context, client *clientv3.Client, global *command.GlobalFlags, to uint64) error {
	before, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	if err == nil {
		_, err = kvdpb.NewShardAdminClient(client.ActiveConnection()).MoveLeader(ctx, &kvdpb.MoveLeaderRequest{MemberId: to})
	}
	if err != nil {
		return rpctypes.Error(err)
	}
	command.NewPrinter(global.OutputFormat, global.IsHex).MoveLeader(before.Leader, to, &clientv3.MoveLeaderResponse{Header: before.Header})
	return nil
}
