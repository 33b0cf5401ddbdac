package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/internal/cli/contexts"
)

// NewContextCommand returns `kvctl context`.
func NewContextCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "context <subcommand>",
		Short: "Manages contexts: named endpoints with their credentials",
		Long: `Manages contexts: named endpoints with their credentials. A command uses the context in --context,
or else the current one. Flags and variables override its settings. A command with --endpoints uses
a context only if --context names it and it lists those endpoints.`,
		GroupID: command.NewUtilityGroup().ID,
	}
	cmd.AddCommand(
		&cobra.Command{Use: "list", Short: "Lists the contexts", Args: cobra.NoArgs, RunE: listContexts},
		&cobra.Command{
			Use: "set <name>", Short: "Creates or updates a context", Args: cobra.ExactArgs(1), RunE: setContext,
			Long: `Creates or updates a context from --endpoints, --cacert, --cert, --key, --user, --password-file and
--tenant. An empty value removes a setting, except for --tenant.`,
		},
		&cobra.Command{
			Use: "use <name>", Short: "Makes a context the current one", Args: cobra.ExactArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				if args[0] == "" {
					return errors.New("the context name is empty: to use no context, run kvctl context unset")
				}
				err := EditContexts(cmd, "The current context is "+args[0]+".", func(e *contexts.Editor) error {
					if e.HasEmptyTenant(args[0]) {
						return errEmptyTenant(args[0])
					}
					return e.Use(args[0])
				})
				if err == nil && anyGiven(cmd, "endpoints", "discovery-srv", ContextFlag) {
					fmt.Fprintln(cmd.ErrOrStderr(), "Note: the environment sets endpoints or a context, and overrides the current context")
				}
				return err
			},
		},
		&cobra.Command{
			Use: "unset", Short: "Stops using the current context", Args: cobra.NoArgs,
			RunE: func(cmd *cobra.Command, _ []string) error {
				return EditContexts(cmd, "No context is current.", func(e *contexts.Editor) error { return e.Use("") })
			},
		},
		&cobra.Command{
			Use: "delete <name>", Short: "Deletes a context, but not the files that it names", Args: cobra.ExactArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				return EditContexts(cmd, "Deleted context "+args[0]+".", func(e *contexts.Editor) error { return e.Delete(args[0]) })
			},
		},
	)
	return RejectUnknownSubcommands(cmd)
}

// EditContexts applies a change to the contexts file. If that succeeds, it prints the given
// message.
func EditContexts(cmd *cobra.Command, done string, change func(*contexts.Editor) error) error {
	path, err := contextsPath(cmd)
	if err == nil {
		err = contexts.Edit(path, change)
	}
	if err == nil {
		_, err = fmt.Fprintln(cmd.OutOrStdout(), done)
	}
	return err
}

// LoadContexts reads the contexts file, which need not exist.
func LoadContexts(cmd *cobra.Command) (*contexts.File, error) {
	path, err := contextsPath(cmd)
	if err != nil {
		return nil, err
	}
	file, err := contexts.Load(path)
	if errors.Is(err, fs.ErrNotExist) {
		return file, nil
	}
	return file, err
}

func listContexts(cmd *cobra.Command, _ []string) error {
	file, err := LoadContexts(cmd)
	if err != nil {
		return err
	}
	table := tabwriter.NewWriter(cmd.OutOrStdout(), 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "CURRENT\tNAME\tENDPOINTS\tUSER\tCERTIFICATE\tTENANT")
	for _, name := range file.Names() {
		c, mark := file.Contexts[name], ""
		if name == file.Current {
			mark = "*"
		}
		user, _, _ := strings.Cut(c.User, ":") // never print a password
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\n", mark, name, strings.Join(c.Endpoints, ","), user, c.Cert, c.Tenant)
	}
	if err := table.Flush(); err != nil || file.Current == "" {
		return err
	}
	_, err = file.Get(file.Current) // reports a current context that is unknown or invalid
	return err
}

// setContext implements "kvctl context set". It saves only flags from the command line and ignores
// environment variables, which may be meant for another cluster.
func setContext(cmd *cobra.Command, args []string) error {
	name, typed := args[0], cmd.Root().PersistentFlags().Changed
	if name == "" {
		return errors.New("the context name is empty")
	}
	if typed("password") || typed("auth-jwt-token") {
		return errors.New("a context stores no password or token: use --password-file")
	}
	return EditContexts(cmd, "Saved context "+name+".", func(e *contexts.Editor) (err error) {
		c := e.Contexts[name]
		if list, _ := globalSetting(cmd, "endpoints"); typed("endpoints") {
			c.Endpoints = contexts.SplitEndpoints(list)
		}
		for flag, field := range map[string]*string{"user": &c.User, TenantFlag: &c.Tenant} {
			if typed(flag) {
				*field, _ = globalSetting(cmd, flag)
			}
		}
		for flag, field := range map[string]*string{"cacert": &c.CACert, "cert": &c.Cert, "key": &c.Key, passwordFileFlag: &c.PasswordFile} {
			if !typed(flag) {
				continue
			}
			if *field, _ = globalSetting(cmd, flag); *field != "" && !strings.HasPrefix(*field, "~/") {
				if *field, err = filepath.Abs(*field); err != nil {
					return err
				}
			}
		}
		if strings.TrimSpace(c.Tenant) == "" && (typed(TenantFlag) || e.HasEmptyTenant(name)) {
			return fmt.Errorf("the tenant of context %s is empty: specify a tenant. "+
				"For the host cluster, omit --tenant, and first delete the context if it has a tenant", name)
		}
		return e.Set(name, c)
	})
}
