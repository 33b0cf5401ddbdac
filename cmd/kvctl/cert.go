package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/cmd/kvctl/pki"
	"github.com/kvd-io/kvd/internal/textutil"
)

func newCertCommand(global *command.GlobalFlags) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cert <subcommand>",
		Short:   "Prepares the certificates and configuration files of a secure cluster",
		GroupID: command.NewAuthenticationGroup().ID,
	}
	cmd.AddCommand(newCertInitCommand(), newCertAddMemberCommand(), newCertRemoveMemberCommand(), newCertAddUserCommand(global),
		newCertAddTenantCommand(), newCertRenewCommand())
	return cli.RejectUnknownSubcommands(cmd)
}

// withValidity adds the flag --days to a command, and runs the command with its value.
func withValidity(cmd *cobra.Command, run func(args []string, validity time.Duration) error) *cobra.Command {
	const day = 24 * time.Hour
	days := cmd.Flags().Int("days", 365, "validity of the certificates")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		if limit := int(pki.MaxValidity / day); *days < 1 || *days > limit {
			return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--days is %d, but must be between 1 and %d", *days, limit))
		}
		return run(args, time.Duration(*days)*day)
	}
	return cmd
}

func newCertInitCommand() *cobra.Command {
	var settings pki.Settings
	cmd := &cobra.Command{
		Use:   "init <directory> <name>=<host>[:<port>]...",
		Short: "Prepares a new cluster with mutual TLS and authentication",
		Long: `Creates a directory with a client CA, a peer CA, the files of each member, and a certificate for
root. It saves a context with the directory's name, or the name in --context. The client port
defaults to 2379, and the peer port is the next one.`,
		Example: "  kvctl cert init prod m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3",
		Args:    cobra.MinimumNArgs(2),
	}
	cmd.Flags().StringVar(&settings.ConfigDir, "config-dir", "/etc/kvd", "where each machine keeps its member's files")
	cmd.Flags().StringVar(&settings.DataDir, "data-dir", "/var/lib/kvd", "where each machine keeps its member's data")
	cmd.Flags().StringSliceVar(&settings.SANs, "san", nil, "more hosts for the certificates: HOST for all client ports, or NAME=HOST for one member")
	return withValidity(cmd, func(args []string, validity time.Duration) error {
		if strings.Contains(filepath.Base(args[0]), "=") || args[0] == "" {
			return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("the first argument must be a new directory, such as prod"))
		}
		members, err := pki.ParseMembers(args[1:])
		if err != nil {
			return cli.WithExitCode(cobrautl.ExitBadArgs, err)
		}
		admin, name, err := newAdminContext(cmd, args[0])
		if err != nil {
			return err
		}
		d, err := pki.Create(args[0], settings, members, validity)
		if err != nil {
			return err
		}
		fmt.Fprintf(cmd.OutOrStdout(), "Prepared the cluster in %s. Keep this directory private, and back it up.\n", d.Path)
		showDeployment(cmd, d, members)
		admin.Endpoints = d.Endpoints()
		err = cli.EditContexts(cmd, "Then connect as root: kvctl context use "+name, func(e *cli.ContextsEditor) error { return e.Set(name, admin) })
		if err != nil {
			fmt.Fprintf(cmd.ErrOrStderr(), "Warning: no context was saved: %v\n", err)
			fmt.Fprintf(cmd.OutOrStdout(), "Then connect as root with: %s\n", connectionFlags(d, pki.Root))
		}
		return nil
	})
}

// newAdminContext returns the kvctl context with which root connects to the cluster that is being
// prepared in dir. The context has no endpoints yet. It fails if a context with the same name
// already exists for another cluster.
func newAdminContext(cmd *cobra.Command, dir string) (admin cli.Context, name string, err error) {
	if dir, err = filepath.Abs(dir); err != nil {
		return admin, "", err
	}
	admin.CACert, admin.Cert, admin.Key = pki.UserFiles(dir, pki.Root)
	if name = cmd.Flag(cli.ContextFlag).Value.String(); name == "" {
		name = filepath.Base(dir)
	}
	if file, err := cli.LoadContexts(cmd); err == nil { // a load error is reported later, when the context is saved
		if other, taken := file.Contexts[name]; taken && other.Cert != admin.Cert {
			return admin, "", fmt.Errorf("a context named %s already exists: choose another name with --context, "+
				"or run kvctl context delete %[1]s", name)
		}
	}
	return admin, name, nil
}

func showDeployment(cmd *cobra.Command, d *pki.Directory, members []pki.Member) {
	out := cmd.OutOrStdout()
	fmt.Fprintf(out, "Copy each member's files to %s on its machine, readable only by the user that runs kvd:\n", d.ConfigDir)
	for _, m := range members {
		fmt.Fprintf(out, "  %s/* to %s\n", d.MemberDir(m.Name), m.PeerURLs[0].Hostname())
	}
	fmt.Fprintf(out, "Start the service kvd there, or run: kvd --config-file %s\n", filepath.Join(d.ConfigDir, "kvd.yaml"))
}

func connectionFlags(d *pki.Directory, user string) string {
	ca, cert, key := pki.UserFiles(d.Path, user)
	return fmt.Sprintf("--endpoints %s --cacert %s --cert %s --key %s", strings.Join(d.Endpoints(), ","), ca, cert, key)
}

// followMembers is called after a member was added to or removed from a certificate directory. It
// warns about members whose "join" setting is outdated. It also updates the endpoints in saved
// kvctl contexts. A context is updated only if it uses the root user's certificate from this
// directory, and lists exactly the previous endpoints. The directory has already changed, so a
// failure is only a warning.
func followMembers(cmd *cobra.Command, d *pki.Directory, previous []string) {
	for _, warning := range d.JoinWarnings() {
		fmt.Fprintln(cmd.ErrOrStderr(), "Warning:", warning)
	}
	dir, _ := filepath.Abs(d.Path) // if Abs fails, no context matches below, so none is changed
	_, cert, _ := pki.UserFiles(dir, pki.Root)
	file, err := cli.LoadContexts(cmd)
	if err == nil {
		for _, name := range file.Names() {
			c := file.Contexts[name]
			if c.Cert == cert && slices.Equal(slices.Sorted(slices.Values(c.Endpoints)), slices.Sorted(slices.Values(previous))) {
				c.Endpoints = d.Endpoints()
				set := func(e *cli.ContextsEditor) error { return e.Set(name, c) }
				err = errors.Join(err, cli.EditContexts(cmd, "Updated the endpoints of context "+name+".", set))
			}
		}
	}
	if err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "Warning: the contexts were not updated: %v\n", err)
	}
}

func newCertAddMemberCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add-member <directory> <name>=<host>[:<port>]",
		Short: "Prepares the files of a member that joins the cluster when it starts",
		Long: `Prepares the files of a member that joins the cluster when it starts. The member gets the settings
that should be equal on all members, such as auto-compaction-retention, from the other members'
kvd.yaml in the directory. kvctl status warns about any that still differ.`,
		Args: cobra.ExactArgs(2),
	}
	return withValidity(cmd, func(args []string, validity time.Duration) error {
		members, err := pki.ParseMembers(args[1:])
		if err == nil && len(members) != 1 {
			err = errors.New("name exactly one member, such as m4=10.0.0.4")
		}
		if err != nil {
			return cli.WithExitCode(cobrautl.ExitBadArgs, err)
		}
		d, err := pki.Open(args[0])
		if err != nil {
			return err
		}
		previous := d.Endpoints()
		if err := d.AddMember(members[0], validity); err != nil {
			return err
		}
		showInherited(cmd, d, members[0].Name)
		showDeployment(cmd, d, members)
		followMembers(cmd, d, previous)
		return nil
	})
}

// showInherited says which of the other members' settings a new member has and lacks.
func showInherited(cmd *cobra.Command, d *pki.Directory, member string) {
	for _, s := range d.Inherited.Copied {
		fmt.Fprintf(cmd.OutOrStdout(), "Copied %s from %s.\n", s.Name, s.Source.File)
	}
	file := filepath.Join(d.MemberDir(member), "kvd.yaml")
	if !d.Inherited.ClientCertAuth() {
		output.Note(cmd.ErrOrStderr(), fmt.Sprintf("client-cert-auth is false on all other members, so it and auth-bootstrap are false in %s.", file))
	} else if !d.Inherited.AuthBootstrap() {
		output.Note(cmd.ErrOrStderr(), fmt.Sprintf("auth-bootstrap is false on all other members, so it is false in %s.", file))
	}
	for _, difference := range d.Inherited.Differences() {
		output.Note(cmd.ErrOrStderr(), fmt.Sprintf("%s. Check the value in %s, and give all members the same value.", difference, file))
	}
	if keys := d.Inherited.KeyFiles(); len(keys) > 0 {
		output.Note(cmd.ErrOrStderr(), fmt.Sprintf("auth-token needs key files that were not copied: %s. "+
			"Copy them from another member's machine before you start %s.", strings.Join(keys, ", "), member))
	}
	if omitted := d.Inherited.Omitted; len(omitted) > 0 {
		output.Note(cmd.ErrOrStderr(), fmt.Sprintf("other members also set %s. Add what %s needs to %s.",
			strings.Join(omitted, ", "), member, file))
	}
}

func newCertAddTenantCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "add-tenant <directory> <tenant> [<user>...]",
		Short: "Creates a tenant's own client CA, and certificates for the tenant's users",
		Long: `Creates a client CA for a tenant, and a certificate from that CA for each user. Repeat it to add
users: it keeps the files that exist. It does not connect to the cluster, so give the CA to the
tenant with --client-ca of kvctl tenant create or kvctl tenant set.`,
		Example: `  kvctl cert add-tenant prod team-b app
  kvctl tenant create team-b --client-ca prod/tenants/team-b/client-ca.crt`,
		Args: cobra.MinimumNArgs(2),
	}
	return withValidity(cmd, func(args []string, validity time.Duration) error {
		d, err := pki.Open(args[0])
		if err != nil {
			return err
		}
		tenant, users := args[1], args[2:]
		if err := d.AddTenant(tenant, users, validity); err != nil {
			return err
		}
		fmt.Fprintf(cmd.OutOrStdout(), "Create or set tenant %s with: --client-ca %s\n", tenant, output.ShellWord(d.TenantCA(tenant)))
		for _, user := range users {
			fmt.Fprintf(cmd.OutOrStdout(), "User %s connects with ca.crt, client.crt and client.key in %s\n", user, d.TenantUserDir(tenant, user))
		}
		return nil
	})
}

func newCertRemoveMemberCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "remove-member <directory> <name>",
		Short: "Deletes a member's files from the directory, after kvctl member remove",
		Args:  cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			d, err := pki.Open(args[0])
			if err != nil {
				return err
			}
			previous := d.Endpoints()
			if err := d.RemoveMember(args[1]); err != nil {
				return err
			}
			fmt.Fprintf(cmd.OutOrStdout(), "Deleted %s. Delete the copy on the member's machine too: "+
				"its certificates stay valid until they expire.\n", d.MemberDir(args[1]))
			followMembers(cmd, d, previous)
			return nil
		},
	}
}

func newCertAddUserCommand(global *command.GlobalFlags) *cobra.Command {
	var user grantedUser
	var jsonClient bool
	cmd := &cobra.Command{
		Use:   "add-user <directory> <name>",
		Short: "Issues a user's certificate, and optionally grants access to key prefixes",
		Long: `Issues a user's certificate. With --read or --readwrite, it also connects to the directory's cluster
as root, and creates the user and a role with the same name. Repeat it to grant more prefixes.

The JSON gateway rejects a certificate that names a user. For its clients, such as APISIX, add
--json-client: the certificate then names no user, and a new user gets a generated password.`,
		Example: "  kvctl cert add-user prod app --readwrite /app/",
		Args:    cobra.ExactArgs(2),
	}
	cmd.Flags().StringArrayVar(&user.Read, "read", nil, "a key prefix that the user may read (repeatable)")
	cmd.Flags().StringArrayVar(&user.ReadWrite, "readwrite", nil, "a key prefix that the user may read and write (repeatable)")
	cmd.Flags().BoolVar(&user.Literal, "literal", false, "accept prefixes that look like typing errors, such as one with a * or a trailing space")
	cmd.Flags().BoolVar(&jsonClient, "json-client", false, "issue a certificate for the JSON gateway, whose clients log in with a password")
	return withValidity(cmd, func(args []string, validity time.Duration) error {
		user.Name = args[1]
		granting := len(user.Read)+len(user.ReadWrite) > 0
		if err := user.Check(); granting && err != nil {
			return cli.WithExitCode(cobrautl.ExitBadArgs, err)
		}
		d, err := pki.Open(args[0])
		if err != nil {
			return err
		}
		add := d.AddUser
		if jsonClient {
			add = d.AddJSONClient
		}
		switch err := add(user.Name, validity); {
		case errors.Is(err, fs.ErrExist) && jsonClient && !d.IsJSONClient(user.Name):
			return fmt.Errorf("user %s already has a certificate, which the JSON gateway rejects: choose another name", user.Name)
		case errors.Is(err, fs.ErrExist) && !granting:
			return fmt.Errorf("user %s already has a certificate: to renew it, run kvctl cert renew %s", user.Name, d.Path)
		case err != nil && !errors.Is(err, fs.ErrExist):
			return err
		}
		result := "Issued the certificate of user %s. Create the user with kvctl user add --no-password, unless it exists.\n"
		flags := connectionFlags(d, user.Name)
		if d.IsJSONClient(user.Name) {
			result = "Issued the certificate of user %s. Create the user and its password with kvctl user add, unless it exists.\n"
			flags += " --user " + user.Name
		}
		if granting {
			if err := grantAsRoot(cmd, *global, d, user); err != nil {
				return fmt.Errorf("the certificate is ready, but access was not granted; repeat this command after you fix the cause: %w", err)
			}
			result = "User %s has a certificate and access to the prefixes.\n"
		}
		if _, err := os.Stat(d.PasswordFile(user.Name)); err == nil {
			flags += " --password-file " + d.PasswordFile(user.Name)
		}
		_, err = fmt.Fprintf(cmd.OutOrStdout(), result+"Connect with: %s\n", user.Name, flags)
		return err
	})
}

// grantAsRoot creates the user and grants it access to its key prefixes. It connects to the cluster
// that the certificate directory d describes, with the root user's certificate. It ignores the
// connection flags and the kvctl context.
func grantAsRoot(cmd *cobra.Command, global command.GlobalFlags, d *pki.Directory, user grantedUser) error {
	root := &command.GlobalFlags{Endpoints: d.Endpoints(), DialTimeout: global.DialTimeout, CommandTimeOut: global.CommandTimeOut}
	root.TLS.TrustedCAFile, root.TLS.CertFile, root.TLS.KeyFile = pki.UserFiles(d.Path, pki.Root)
	client, err := cli.ConnectQuietly(cmd, root)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), grantTimeout(root))
	defer cancel()
	password := ""
	if d.IsJSONClient(user.Name) {
		if password, err = initialPassword(ctx, client, d, user.Name); err != nil {
			return err
		}
	}
	return addGrants(ctx, client, textutil.HostCluster, user, password)
}

// initialPassword returns the password with which a JSON client's user is created. It returns an
// empty string for an existing user, which keeps its password.
func initialPassword(ctx context.Context, client *clientv3.Client, d *pki.Directory, name string) (string, error) {
	has, known, err := hasPassword(ctx, client, name)
	switch {
	case errors.Is(err, rpctypes.ErrUserNotFound):
		return d.Password(name)
	case err == nil && known && !has:
		return "", fmt.Errorf("user %s exists without a password, which a JSON client needs: choose another name", name)
	}
	return "", err
}

// grantTimeout returns the total timeout for the requests that create one user and grant its
// permissions.
func grantTimeout(global *command.GlobalFlags) time.Duration { return 4 * global.CommandTimeOut }

func newCertRenewCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "renew <directory>",
		Short: "Renews the certificates of all members and users, and keeps their keys",
		Args:  cobra.ExactArgs(1),
	}
	return withValidity(cmd, func(args []string, validity time.Duration) error {
		d, err := pki.Open(args[0])
		if err != nil {
			return err
		}
		renewal, err := d.Renew(validity)
		if err != nil {
			return err
		}
		out := cmd.OutOrStdout()
		fmt.Fprintf(out, "Renewed the certificates of %s and %s until %s.\n",
			output.FormatCount(uint64(len(d.Members)), "member"), output.FormatCount(uint64(len(renewal.Users)), "user"),
			renewal.Expiry.UTC().Format(time.DateOnly))
		if renewal.CAs {
			fmt.Fprintln(out, "The CA certificates were extended too. Every member and client needs the new copy before the old one expires.")
		}
		if len(renewal.Tenants) > 0 {
			fmt.Fprintf(out, "Also renewed the certificates in %s: copy them to the tenants' clients.\n", filepath.Join(d.Path, "tenants"))
			if renewal.CAs {
				fmt.Fprintln(out, "Give each tenant its client-ca.crt again, with kvctl tenant set NAME --client-ca FILE.")
			}
		}
		_, err = fmt.Fprintf(out, "Copy the .crt files in %s to the machines, and those in %s to the clients. Members need no restart.\n",
			filepath.Join(d.Path, "members"), filepath.Join(d.Path, "users"))
		return err
	})
}
