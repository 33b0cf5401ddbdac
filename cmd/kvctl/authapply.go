package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.yaml.in/yaml/v3"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/passwords"
	"github.com/kvd-io/kvd/internal/textutil"
)

// addAuthApply adds a subcommand to etcdctl's auth command.
func addAuthApply(root *cobra.Command, global *command.GlobalFlags) {
	var path string
	apply := &cobra.Command{
		Use:   "apply --file <file>",
		Short: "Creates or updates the users in a file",
		Long: `Creates or updates the users in a file. Each gets a role with its name and exactly the listed
prefixes. A user without password-file loses any password, and can log in only with a certificate.
Other users and roles stay unchanged. The file looks like this:

  users:
    - {name: app, password-file: app.txt, readwrite: [/app/], read: [/shared/]}

A prefix that looks like a typing error, such as "/a/ /b/" or "/app/*", is rejected. To grant such a
prefix on purpose, add "literal: true" to the user.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			users, passwordOf, err := readUsers(path)
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			if len(users) == 0 {
				output.Warnf(cmd, "%s lists no users, so nothing changes", path)
			}
			client, err := cli.Connect(cmd, global)
			if err != nil {
				return err
			}
			defer client.Close()
			for _, user := range users {
				ctx, cancel := context.WithTimeout(cmd.Context(), grantTimeout(global))
				hadPassword, _, _ := hasPassword(ctx, client, user.Name) // fails for a new user
				err := applyGrants(ctx, client, cli.SelectedCluster(cmd), user, passwordOf[user.Name])
				var others []string
				if err == nil {
					others, err = otherRoles(ctx, client, user.Name)
				}
				cancel()
				if err != nil {
					return fmt.Errorf("cannot apply user %s: %w", user.Name, err)
				}
				if hadPassword && user.PasswordFile == "" {
					output.Warnf(cmd, "removed the password of user %s, because %s lists no password-file for it", user.Name, path)
				}
				for _, role := range others {
					fmt.Fprintf(cmd.ErrOrStderr(), "Warning: user %s also has the role %s, which can permit more than the listed prefixes. "+
						"To remove it, use %s.\n", user.Name, role, cli.SelectedCluster(cmd).Command("user revoke-role"))
				}
				fmt.Fprintf(cmd.OutOrStdout(), "User %s is up to date\n", user.Name)
			}
			return nil
		},
	}
	apply.Flags().StringVarP(&path, "file", "f", "", "the YAML file with the users")
	for _, cmd := range root.Commands() {
		if cmd.Name() == "auth" {
			cmd.AddCommand(apply)
		}
	}
}

// readUsers reads a YAML file that lists users, and also reads each user's password file. The paths
// of the password files are relative to the YAML file.
func readUsers(path string) (users []grantedUser, passwordOf map[string]string, err error) {
	if path == "" {
		return nil, nil, errors.New("no file was specified: use -f FILE")
	}
	var file struct {
		Users []grantedUser `yaml:"users"`
	}
	text, err := textutil.ReadYAML(path, &file)
	if err != nil {
		return nil, nil, err
	}
	// The YAML library drops a list item without a value, unless the list holds pointers.
	var items struct {
		Users []struct{ Read, ReadWrite []*string }
	}
	if err := yaml.Unmarshal(text, &items); err != nil {
		return nil, nil, err
	}
	passwordOf = map[string]string{}
	for i, user := range file.Users {
		if slices.Contains(slices.Concat(items.Users[i].Read, items.Users[i].ReadWrite), nil) {
			user.Read = append(user.Read, "") // which Check rejects
		}
		if err := user.Check(); err != nil {
			return nil, nil, fmt.Errorf("%s: %w", path, err)
		}
		if _, twice := passwordOf[user.Name]; twice {
			return nil, nil, fmt.Errorf("%s lists user %s twice", path, user.Name)
		}
		passwordOf[user.Name] = ""
		if source := user.PasswordFile; source != "" {
			if !filepath.IsAbs(source) {
				source = filepath.Join(filepath.Dir(path), source)
			}
			if passwordOf[user.Name], err = passwords.ReadFile(source); err != nil {
				return nil, nil, fmt.Errorf("the password of user %s: %w", user.Name, err)
			}
		}
	}
	return file.Users, passwordOf, nil
}
