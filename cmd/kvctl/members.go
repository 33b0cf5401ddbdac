package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc/status"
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
					return &codedError{cobrautl.ExitBadArgs, errors.New("member peer urls not provided")}
				}
				response, err := client.MemberUpdate(ctx, id, strings.Split(urls, ","))
				if err == nil {
					command.NewPrinter(global.OutputFormat, global.IsHex).MemberUpdate(id, response)
				}
				return err
			})
		}
	}
	member.AddCommand(newSafeToStopCommand(global))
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
	if relayed(global) {
		return moveTenantLeader(ctx, client, global, id)
	}
	config, err := clientConfig(cmd, global)
	if err != nil {
		return err
	}
	for i, cause := range reachEach(ctx, *config, global.DialTimeout) {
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
	return &codedError{cobrautl.ExitBadArgs, fmt.Errorf("no leader endpoint given at %v", config.Endpoints)}
}

// acceptMemberName makes a command that takes a member ID accept a member name too.
func acceptMemberName(cmd *cobra.Command, global *command.GlobalFlags, act func(context.Context, *clientv3.Client, uint64) error) {
	cmd.Use = strings.NewReplacer("<memberID>", "<member>", "<transferee-member-id>", "<member>").Replace(cmd.Use)
	cmd.Long = strings.TrimSpace(cmp.Or(cmd.Long, cmd.Short)) + "\n" + membersHelp
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		client, err := connect(cmd, global)
		if err != nil {
			return err
		}
		defer client.Close()
		if len(args) != 1 {
			cmd.SilenceUsage = false
			return &codedError{cobrautl.ExitBadArgs, fmt.Errorf("%s requires exactly one member name or ID", cmd.Name())}
		}
		if command.NewPrinter(global.OutputFormat, global.IsHex) == nil {
			return &codedError{cobrautl.ExitBadFeature, errors.New("unsupported output format")}
		}
		cmd.SilenceUsage = true // later errors are not usage errors
		ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
		defer cancel()
		id, err := anyMemberID(ctx, client, args[0])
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

// errNoMember is wrapped by the error for an unknown member name or ID.
var errNoMember = errors.New("there is no member")

// tolerateMissing adds --if-exists, for scripts that may run twice.
func tolerateMissing(cmd *cobra.Command) {
	ifExists := cmd.Flags().Bool("if-exists", false, "succeed if the cluster has no such member")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		if *ifExists && (errors.Is(err, errNoMember) || errors.Is(err, rpctypes.ErrMemberNotFound)) {
			_, err = fmt.Fprintln(cmd.ErrOrStderr(), "Nothing to do:", err)
		}
		return err
	}
}

// anyMemberID is like memberID, but also accepts the ID of a removed member. If text is a
// hexadecimal number and no member has that name, it is returned as the ID without a check. The
// cluster then reports what happened to that member.
func anyMemberID(ctx context.Context, client *clientv3.Client, text string) (uint64, error) {
	list, err := client.MemberList(ctx)
	if err != nil {
		return 0, err
	}
	id, notID := strconv.ParseUint(text, 16, 64)
	if notID == nil && len(membersNamed(list.Members, text)) == 0 {
		return id, nil
	}
	return findMember(list.Members, text)
}

// memberID finds a member by its id or its name.
func memberID(ctx context.Context, client *clientv3.Client, text string) (uint64, error) {
	list, err := client.MemberList(ctx)
	if err != nil {
		return 0, err
	}
	return findMember(list.Members, text)
}

// findMember finds a member by its ID or, if no ID matches, by its name.
func findMember(members []*etcdserverpb.Member, text string) (uint64, error) {
	if id, err := strconv.ParseUint(text, 16, 64); err == nil {
		for _, m := range members {
			if m.ID == id {
				return id, nil
			}
		}
	}
	switch called := membersNamed(members, text); len(called) {
	case 1:
		return called[0].ID, nil
	case 0:
		return 0, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("%w %q; the members are %s", errNoMember, text, describeMembers(members))}
	default:
		return 0, &codedError{cobrautl.ExitBadArgs, fmt.Errorf("%d members are named %q, so specify the member ID: %s",
			len(called), text, describeMembers(called))}
	}
}

// membersNamed returns the members with the given name. A member that has never started has no
// name.
func membersNamed(members []*etcdserverpb.Member, name string) (called []*etcdserverpb.Member) {
	for _, m := range members {
		if name != "" && m.Name == name {
			called = append(called, m)
		}
	}
	return called
}

// describeMembers formats the ID, name and peer URLs of each member, for an error message.
func describeMembers(members []*etcdserverpb.Member) string {
	const most = 12
	texts := make([]string, 0, most+1)
	for i, m := range members {
		if i == most {
			texts = append(texts, fmt.Sprintf("and %d more", len(members)-most))
			break
		}
		name := "never started"
		if m.Name != "" {
			name = showKey([]byte(m.Name))
		}
		texts = append(texts, fmt.Sprintf("%x (%s, %s)", m.ID, name, strings.Join(m.PeerURLs, " ")))
	}
	return strings.Join(texts, ", ")
}
