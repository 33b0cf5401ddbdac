package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/flags"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/passwords"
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
				err := EditContexts(cmd, "The current context is "+args[0]+".", func(e *ContextsEditor) error {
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
				return EditContexts(cmd, "No context is current.", func(e *ContextsEditor) error { return e.Use("") })
			},
		},
		&cobra.Command{
			Use: "delete <name>", Short: "Deletes a context, but not the files that it names", Args: cobra.ExactArgs(1),
			RunE: func(cmd *cobra.Command, args []string) error {
				return EditContexts(cmd, "Deleted context "+args[0]+".", func(e *ContextsEditor) error { return e.Delete(args[0]) })
			},
		},
	)
	return RejectUnknownSubcommands(cmd)
}

// EditContexts applies a change to the contexts file. If that succeeds, it prints the given
// message.
func EditContexts(cmd *cobra.Command, done string, change func(*ContextsEditor) error) error {
	path, err := contextsPath(cmd)
	if err == nil {
		err = editContextsFile(path, change)
	}
	if err == nil {
		_, err = fmt.Fprintln(cmd.OutOrStdout(), done)
	}
	return err
}

// LoadContexts reads the contexts file, which need not exist.
func LoadContexts(cmd *cobra.Command) (*ContextsFile, error) {
	path, err := contextsPath(cmd)
	if err != nil {
		return nil, err
	}
	file, err := loadContextsFile(path)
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
	all := []map[string]any{}
	for _, name := range file.Names() {
		c, mark := file.Contexts[name], ""
		if name == file.Current {
			mark = "*"
		}
		user, _, _ := strings.Cut(c.User, ":") // never print a password
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\t%s\n", mark, name, strings.Join(c.Endpoints, ","), user, c.Cert, c.Tenant)
		all = append(all, map[string]any{"current": mark != "", "name": name, "endpoints": c.Endpoints, "user": user, "cert": c.Cert, "tenant": c.Tenant})
	}
	if WantsJSON(cmd) {
		err = json.NewEncoder(cmd.OutOrStdout()).Encode(all)
	} else {
		err = table.Flush()
	}
	if err != nil || file.Current == "" {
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
	return EditContexts(cmd, "Saved context "+name+".", func(e *ContextsEditor) (err error) {
		c := e.Contexts[name]
		if list, _ := globalSetting(cmd, "endpoints"); typed("endpoints") {
			c.Endpoints = config.SplitEndpoints(list)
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

const (
	ContextFlag      = "context"
	contextsFileFlag = "contexts-file"
	passwordFileFlag = "password-file"
	// appliedContext is the key of an annotation on the root command. Its value is the name of the
	// kvctl context in use, or "" for none.
	appliedContext = "applied-context"
)

// globalSetting returns a global flag's value from the command line or the environment.
func globalSetting(cmd *cobra.Command, name string) (value string, given bool) {
	flag := cmd.Root().PersistentFlags().Lookup(name)
	if !flag.Changed {
		value = os.Getenv(flags.FlagToEnv(EtcdctlPrefix, name))
		return value, value != ""
	}
	if list, ok := flag.Value.(pflag.SliceValue); ok {
		return strings.Join(list.GetSlice(), ","), true
	}
	return flag.Value.String(), true
}

// anyGiven reports whether the command line or the environment sets one of the global flags.
func anyGiven(cmd *cobra.Command, names ...string) bool {
	return slices.ContainsFunc(names, func(name string) bool { _, given := globalSetting(cmd, name); return given })
}

func contextsPath(cmd *cobra.Command) (string, error) {
	if path, _ := globalSetting(cmd, contextsFileFlag); path != "" {
		return path, nil
	}
	return defaultContextsPath()
}

// selectedContext is the context that applies to a command. The zero value means none.
type selectedContext struct {
	Context
	name string
	// emptyTenant is true if the context has the key "tenant" without a value.
	emptyTenant bool
	// tenantUnknown is true if the context could not be read, and may have selected a tenant.
	tenantUnknown bool
}

// selectContext returns the context that a command should use. A context is never used with
// endpoints that it does not list, or with explicit endpoints unless it is named. Even with an
// error, the result holds what is known about the context's tenant.
func selectContext(cmd *cobra.Command) (selectedContext, error) {
	name, named := globalSetting(cmd, ContextFlag)
	elsewhere := anyGiven(cmd, "endpoints", "discovery-srv")
	switch {
	case named && name == "": // for example, from an unset shell variable
		return selectedContext{tenantUnknown: true}, errors.New("--context is empty: specify a context, or omit the flag")
	case !named && emptyVariable(ContextFlag) != "":
		return selectedContext{tenantUnknown: true}, fmt.Errorf("%s is empty: specify a context, or unset the variable", emptyVariable(ContextFlag))
	case elsewhere && !named:
		return selectedContext{}, nil
	}
	path, err := contextsPath(cmd)
	if err == nil {
		_, err = os.Stat(path)
	}
	if err != nil && !named && !anyGiven(cmd, contextsFileFlag) {
		return selectedContext{}, nil // the user has no contexts file
	} else if err != nil {
		return selectedContext{tenantUnknown: true}, fmt.Errorf("cannot read the contexts: %w", err)
	}
	file, err := loadContextsFile(path)
	if !named {
		name = file.Current
	}
	if err != nil || name == "" {
		return selectedContext{tenantUnknown: err != nil && (named || file.MentionsTenant())}, err
	}
	stored, found := file.Contexts[name]
	saved := selectedContext{
		Context: stored, name: name, emptyTenant: file.HasEmptyTenant(name), tenantUnknown: !found && (named || file.MentionsTenant()),
	}
	c, err := file.Get(name)
	if err != nil {
		return saved, err
	}
	saved.Context = *c
	list, _ := globalSetting(cmd, "endpoints")
	foreign := func(endpoint string) bool { return !slices.Contains(c.Endpoints, endpoint) }
	if !anyGiven(cmd, "discovery-srv") && !slices.ContainsFunc(config.SplitEndpoints(list), foreign) {
		return saved, nil
	}
	switch typed := cmd.Root().PersistentFlags().Changed; {
	case typed(ContextFlag) && !typed("endpoints") && !typed("discovery-srv"):
		return saved, fmt.Errorf("--context %s conflicts with the endpoints in the environment: "+
			"unset the ENDPOINTS and DISCOVERY_SRV variables of ETCDCTL and KVCTL", name)
	case c.Tenant != "" && !anyGiven(cmd, TenantFlag): // without the tenant, the command would change the host cluster's keys
		return saved, fmt.Errorf("context %s selects tenant %s, but does not list the given endpoints: "+
			"use one of %s, or omit the context", name, c.Tenant, strings.Join(c.Endpoints, ","))
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "Note: not using context %s, because it does not list the given endpoints\n", name)
	return selectedContext{}, nil
}

// applyContext takes the endpoints and credentials that the user did not set from the context.
func applyContext(cmd *cobra.Command, global *command.GlobalFlags, c selectedContext) error {
	if c.name == "" {
		return nil
	}
	if !anyGiven(cmd, "endpoints") {
		global.Endpoints = c.Endpoints
	}
	for _, setting := range []struct {
		flag, value string
		// rivals lists the flags that conflict with this setting. If the user gives one of them,
		// the saved context's value is ignored, so that the credentials of two users are not mixed.
		rivals []string
	}{
		{"cacert", c.CACert, nil},
		{"cert", c.Cert, []string{"key"}},
		{"key", c.Key, []string{"cert"}},
		{"user", c.User, []string{"auth-jwt-token", "cert"}},
		{passwordFileFlag, c.PasswordFile, []string{"auth-jwt-token", "cert", "user", "password"}},
	} {
		if !anyGiven(cmd, append(setting.rivals, setting.flag)...) {
			if err := cmd.Root().PersistentFlags().Lookup(setting.flag).Value.Set(setting.value); err != nil {
				return err
			}
		}
	}
	return nil
}

// ContextName returns the name of the context that the command uses, or "" for none.
func ContextName(cmd *cobra.Command) string { return cmd.Root().Annotations[appliedContext] }

// InContext returns " in context NAME" for a prompt, or "" if the command uses no context.
func InContext(cmd *cobra.Command) string {
	if name := ContextName(cmd); name != "" {
		return " in context " + name
	}
	return ""
}

// preferPasswordFile makes --password-file on the command line take precedence over a password in
// the environment.
func preferPasswordFile(cmd *cobra.Command) {
	global := cmd.Root().PersistentFlags()
	if password := global.Lookup("password"); global.Changed(passwordFileFlag) {
		password.Value = pinnedValue{password.Value}
	}
}

// applyPasswordFile reads the password from --password-file, unless a password was given in another
// way.
func applyPasswordFile(cmd *cobra.Command, global *command.GlobalFlags) (err error) {
	path := cmd.Root().PersistentFlags().Lookup(passwordFileFlag).Value.String()
	if path == "" || global.User == "" || global.Password != "" || strings.Contains(global.User, ":") {
		return nil
	}
	if global.Password, err = passwords.ReadFile(path); err != nil {
		return fmt.Errorf("--%s: %w", passwordFileFlag, err)
	}
	return nil
}
