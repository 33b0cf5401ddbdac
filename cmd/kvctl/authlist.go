package main

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// nameLists maps a command group to the request of its list command.
var nameLists = map[string]func(context.Context, clientv3.Auth) ([]string, error){
	"user": func(ctx context.Context, auth clientv3.Auth) ([]string, error) {
		list, err := auth.UserList(ctx)
		if err != nil {
			return nil, err
		}
		return list.Users, nil
	},
	"role": func(ctx context.Context, auth clientv3.Auth) ([]string, error) {
		list, err := auth.RoleList(ctx)
		if err != nil {
			return nil, err
		}
		return list.Roles, nil
	},
}

// escapeNameLists makes `user list` and `role list` escape unprintable characters on a terminal.
// Scripts get etcdctl's output, because they pass the names on to other commands.
func escapeNameLists(root *cobra.Command, global *command.GlobalFlags) {
	for group, fetch := range nameLists {
		list, _, _ := root.Find([]string{group, "list"})
		etcdctl := list.RunE
		list.RunE = func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 || global.OutputFormat != "simple" || !output.IsTerminal(cmd.OutOrStdout()) {
				return etcdctl(cmd, args)
			}
			client, err := cli.Connect(cmd, global)
			if err != nil {
				return err
			}
			defer client.Close()
			names, err := fetch(cmd.Context(), client)
			for _, name := range names {
				fmt.Fprintln(cmd.OutOrStdout(), output.OneLine(name))
			}
			return err
		}
	}
}

// addUserDetailJSON makes `user get --detail -w json` print the user and then each of its roles,
// one per line. etcdctl prints the user as text in every format.
func addUserDetailJSON(root *cobra.Command, global *command.GlobalFlags) {
	get, _, _ := root.Find([]string{"user", "get"})
	etcdctl := get.RunE
	get.RunE = func(cmd *cobra.Command, args []string) error {
		if detail, _ := cmd.Flags().GetBool("detail"); !detail || len(args) != 1 || !cli.WantsJSON(cmd) {
			return etcdctl(cmd, args)
		}
		return cli.WithFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, _ bool) error {
			user, err := client.UserGet(ctx, args[0])
			if err != nil {
				return err
			}
			lines := json.NewEncoder(cmd.OutOrStdout())
			if err := lines.Encode(user); err != nil {
				return err
			}
			for _, name := range user.Roles {
				role, err := client.RoleGet(ctx, name)
				if err != nil {
					return err
				}
				if err := lines.Encode(role); err != nil {
					return err
				}
			}
			return nil
		})
	}
}
