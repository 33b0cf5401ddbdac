package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.etcd.io/etcd/pkg/v3/flags"

	"github.com/kvd-io/kvd/cmd/internal/contexts"
	"github.com/kvd-io/kvd/internal/passwordfile"
)

const (
	contextFlag      = "context"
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
		value = os.Getenv(flags.FlagToEnv(etcdctlPrefix, name))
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
	return contexts.DefaultPath()
}

// selectContext returns the kvctl context (saved connection settings) that a command should use, or
// nil. A context is never used with endpoints that it does not list. If a command has explicit
// endpoints and no --context, the contexts file is not read at all.
func selectContext(cmd *cobra.Command) (name string, c *contexts.Context, err error) {
	name, named := globalSetting(cmd, contextFlag)
	elsewhere := anyGiven(cmd, "endpoints", "discovery-srv")
	switch {
	case named && name == "": // for example, from an unset shell variable
		return "", nil, errors.New("--context is empty: specify a context, or omit the flag")
	case elsewhere && !named:
		return "", nil, nil
	}
	path, err := contextsPath(cmd)
	if err == nil {
		_, err = os.Stat(path)
	}
	if err != nil && !named && !anyGiven(cmd, contextsFileFlag) {
		return "", nil, nil // the user has no contexts file
	} else if err != nil {
		return "", nil, fmt.Errorf("cannot read the contexts: %w", err)
	}
	file, err := contexts.Load(path)
	if !named {
		name = file.Current
	}
	if err != nil || name == "" {
		return "", nil, err
	}
	if c, err = file.Get(name); err != nil || !elsewhere {
		return name, c, err
	}
	list, _ := globalSetting(cmd, "endpoints")
	foreign := func(endpoint string) bool { return !slices.Contains(c.Endpoints, endpoint) }
	if !anyGiven(cmd, "discovery-srv") && !slices.ContainsFunc(contexts.SplitEndpoints(list), foreign) {
		return name, c, nil
	}
	switch typed := cmd.Root().PersistentFlags().Changed; {
	case typed(contextFlag) && !typed("endpoints") && !typed("discovery-srv"):
		return "", nil, fmt.Errorf("--context %s conflicts with the endpoints in the environment: "+
			"unset the ENDPOINTS and DISCOVERY_SRV variables of ETCDCTL and KVCTL", name)
	case c.Tenant != "" && !anyGiven(cmd, tenantFlag): // without the tenant, the command would change the host cluster's keys
		return "", nil, fmt.Errorf("context %s selects tenant %s, but does not list the given endpoints: "+
			"use one of %s, or omit the context", name, c.Tenant, strings.Join(c.Endpoints, ","))
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "Note: not using context %s, because it does not list the given endpoints\n", name)
	return "", nil, nil
}

// applyContext fills in the global flags that the user did not set, using the selected kvctl
// context (saved connection settings). Only the first call has an effect. A later call would
// overwrite the flags that --tenant has redirected to the tenant.
func applyContext(cmd *cobra.Command, global *command.GlobalFlags) error {
	root := cmd.Root()
	if _, done := root.Annotations[appliedContext]; done {
		return nil
	}
	name, c, err := selectContext(cmd)
	if err != nil {
		return err
	}
	root.Annotations = map[string]string{appliedContext: name}
	warnAboutSuggestions(cmd, name)
	if c == nil {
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
		{tenantFlag, c.Tenant, nil},
	} {
		if !anyGiven(cmd, append(setting.rivals, setting.flag)...) {
			if err := root.PersistentFlags().Lookup(setting.flag).Value.Set(setting.value); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkEmptyTenant rejects an empty --tenant, which usually comes from an unset shell variable. The
// error explains how to select the host cluster, which depends on whether the environment or the
// context also selects a tenant.
func checkEmptyTenant(cmd *cobra.Command, flag *pflag.Flag) error {
	// Only warn if the empty flag overrides the environment variable, because scripts may rely on
	// that behavior.
	if _, overrides := flag.Value.(pinnedValue); overrides {
		fmt.Fprintf(cmd.ErrOrStderr(), "Warning: --tenant is empty and overrides %s, so this command uses the host cluster\n",
			flags.FlagToEnv(etcdctlPrefix, tenantFlag))
	}
	if !flag.Changed {
		return nil
	}
	var steps []string
	if variable := flags.FlagToEnv("KVCTL", tenantFlag); os.Getenv(variable) != "" {
		steps = append(steps, "unset "+variable)
	}
	if inContext(cmd) != "" {
		if name, c, _ := selectContext(cmd); c != nil && c.Tenant != "" { // applyContext has reported any error
			steps = append(steps, fmt.Sprintf("use a context without a tenant (context %s selects tenant %s)", name, c.Tenant))
		}
	}
	return &codedError{cobrautl.ExitBadArgs, fmt.Errorf("--tenant is empty: specify a tenant. To use the host cluster, %s",
		strings.Join(append([]string{"omit the flag"}, steps...), " and "))}
}

// suggesting lists the kvctl commands whose output suggests further commands to run.
var suggesting = []string{"backup", "migrate", "status", "undo"}

// warnAboutSuggestions prints a note if --context or --endpoints selects a cluster other than the
// current kvctl context. The commands that kvctl suggests in its output lack those flags, so they
// would run against the wrong cluster. The parameter used names the context of this command.
func warnAboutSuggestions(cmd *cobra.Command, used string) {
	typed := cmd.Root().PersistentFlags().Changed
	if !slices.Contains(suggesting, strings.Fields(cmd.CommandPath())[1]) || !typed(contextFlag) && !typed("endpoints") {
		return
	}
	if file, err := loadContexts(cmd); err == nil && file.Current != "" && file.Current != used {
		fmt.Fprintf(cmd.ErrOrStderr(), "Note: the current context is %s; "+
			"add this command's connection flags to any command that it suggests\n", file.Current)
	}
}

// inContext returns " in context NAME" for a prompt, or "" if the command uses no context.
func inContext(cmd *cobra.Command) string {
	if name := cmd.Root().Annotations[appliedContext]; name != "" {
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
	if global.Password, err = passwordfile.Read(path); err != nil {
		return fmt.Errorf("--%s: %w", passwordFileFlag, err)
	}
	return nil
}
