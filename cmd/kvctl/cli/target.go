package cli

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/internal/textutil"
)

// A command's target consists of endpoints, a tenant and credentials. resolveTarget determines it
// before the command runs, and stores it in the global flags, where etcdctl's commands expect it.
// Commands get it from ClientConfig or SelectedCluster, never from the environment or the contexts
// file.

// scope says what a command acts on, and therefore which parts of the target it uses.
type scope int

const (
	// clusterScope commands connect to the selected cluster or tenant. This is the default.
	clusterScope scope = iota
	// hostScope commands connect to the host cluster, and take tenants from their arguments.
	hostScope
	// backupScope commands read the selected tenant's backup, and connect to no cluster.
	backupScope
	// directoryScope commands act on a directory, which cannot belong to a tenant.
	directoryScope
	// noScope commands have no target.
	noScope
)

// scopes lists the commands outside clusterScope. An entry also applies to its subcommands.
var scopes = map[string]scope{
	TenantCommand:    hostScope,
	"recover":        hostScope,
	"backup list":    backupScope,
	"backup prefer":  backupScope,
	"backup restore": backupScope,

	"adopt":            directoryScope,
	"cert":             directoryScope,
	"snapshot restore": directoryScope,

	"completion":              noScope,
	"context":                 noScope,
	"help":                    noScope,
	"options":                 noScope,
	"snapshot status":         noScope,
	"version":                 noScope,
	cobra.ShellCompRequestCmd: noScope,
}

func scopeOf(cmd *cobra.Command) scope {
	switch {
	case cmd.HasSubCommands() && cmd.Parent() == cmd.Root(): // only prints its help
		return noScope
	case CommandName(cmd) == "backup restore" && cmd.Flag("into-cluster").Value.String() == "true":
		return clusterScope
	case CommandName(cmd) == "backup verify" && cmd.Flags().NArg() > 0:
		return backupScope
	}
	for ; cmd.HasParent(); cmd = cmd.Parent() {
		if s, listed := scopes[CommandName(cmd)]; listed {
			return s
		}
	}
	return clusterScope
}

// HasTarget reports whether a command acts on a cluster, a backup or a directory.
func HasTarget(cmd *cobra.Command) bool { return scopeOf(cmd) != noScope }

// CommandName returns a command's path without the program's name, such as "backup list".
func CommandName(cmd *cobra.Command) string { return strings.TrimPrefix(cmd.CommandPath(), Name+" ") }

// SelectedCluster returns the selected tenant, or textutil.HostCluster if there is none.
func SelectedCluster(cmd *cobra.Command) textutil.CommandTarget {
	if flag := cmd.Flag(TenantFlag); flag != nil {
		return textutil.CommandTarget(flag.Value.String())
	}
	return textutil.HostCluster
}

// resolveTarget determines the command's target from the flags, the environment and the context, in
// that order of precedence. It makes no connection and prompts for nothing.
func resolveTarget(cmd *cobra.Command, global *command.GlobalFlags) error {
	if err := checkDashes(cmd); err != nil {
		return err
	}
	s := scopeOf(cmd)
	if err := adoptEnvironment(cmd); err != nil || s == noScope {
		return err
	}
	saved, err := selectContext(cmd)
	tenant := selectTenant(cmd, saved)
	switch {
	case s == directoryScope:
		return checkUnusedTenant(cmd, tenant)
	case err == nil && CommandName(cmd) == "recover" && tenant.name != "":
		return errHostOnly(cmd, tenant, "rebuilds the host cluster and all of its tenants")
	case err != nil && s == backupScope && (tenant.name != "" || !saved.tenantUnknown):
		// A disaster recovery must not depend on connection settings that it does not need.
		output.Warnf(cmd, "%v", err)
	case err != nil:
		return err
	}
	warnAboutSuggestions(cmd, saved.name)
	if s == hostScope {
		noteHostCommand(cmd, tenant)
	} else if err := checkTenant(cmd, tenant, saved); err != nil {
		return err
	}
	cmd.Root().Annotations = map[string]string{appliedContext: saved.name}
	if err := cmd.Flag(TenantFlag).Value.Set(tenant.name); err != nil || s == backupScope {
		return err
	}
	if err := exportTenant(cmd); err != nil {
		return err
	}
	if err := applyContext(cmd, global, saved); err != nil {
		return err
	}
	if err := applyEnvironment(cmd); err != nil {
		return err
	}
	return applyPasswordFile(cmd, global)
}

// tenantChoice is the selected tenant and the setting that selected it.
type tenantChoice struct {
	name, origin string
	// implicit is true if the tenant comes from the current context, which the user did not name.
	implicit bool
}

func selectTenant(cmd *cobra.Command, saved selectedContext) tenantChoice {
	switch tenant, given := globalSetting(cmd, TenantFlag); {
	case cmd.Flag(TenantFlag).Changed:
		return tenantChoice{name: tenant, origin: "--" + TenantFlag}
	case given:
		return tenantChoice{name: tenant, origin: "the environment"}
	}
	return tenantChoice{name: saved.Tenant, origin: "context " + saved.name, implicit: !anyGiven(cmd, ContextFlag)}
}

// TenantCommand is the name of the command `kvctl tenant`. Its subcommands always send their
// requests to the host cluster, even if --tenant is set.
const TenantCommand = "tenant"

// These checks keep a command that was meant for a tenant from acting on another cluster.

// checkTenant rejects a command if the user's choice of a tenant seems to have been lost, usually
// because a shell or template variable was unset.
func checkTenant(cmd *cobra.Command, tenant tenantChoice, saved selectedContext) error {
	if err := checkVariableSpelling(cmd); err != nil {
		return err
	}
	switch {
	case tenant.name != "" && strings.TrimSpace(tenant.name) == "":
		return fmt.Errorf("%s selects a blank tenant name %q: specify a tenant, or remove the setting", tenant.origin, tenant.name)
	case !anyGiven(cmd, TenantFlag) && emptyVariable(TenantFlag) != "":
		return fmt.Errorf("%s is empty: specify a tenant, or unset the variable", emptyVariable(TenantFlag))
	case tenant.name != "":
		if tenant.implicit && scopeOf(cmd) == backupScope {
			output.Note(cmd.ErrOrStderr(), fmt.Sprintf("the current %s selects tenant %s", tenant.origin, tenant.name))
		}
		return nil
	case cmd.Flag(TenantFlag).Changed:
		return errors.New("--tenant is empty: specify a tenant. To use the host cluster, " + stepsToHost(cmd, saved))
	case saved.emptyTenant:
		return errEmptyTenant(saved.name)
	}
	return checkBypassedContext(cmd)
}

// stepsToHost explains how to select the host cluster instead of an empty --tenant.
func stepsToHost(cmd *cobra.Command, saved selectedContext) string {
	steps := []string{"omit the flag"}
	for _, variable := range variablesOf(TenantFlag) {
		if _, set := os.LookupEnv(variable); set {
			steps = append(steps, "unset "+variable)
		}
	}
	if saved.Tenant != "" {
		steps = append(steps, fmt.Sprintf("use a context without a tenant (context %s selects tenant %s)", saved.name, saved.Tenant))
	} else if checkBypassedContext(cmd) != nil {
		steps = append(steps, "run `kvctl context unset`")
	}
	return strings.Join(steps, " and ")
}

func errEmptyTenant(context string) error {
	return fmt.Errorf("context %s has an empty tenant: specify a tenant. To use the host cluster, remove the key from the contexts file", context)
}

// emptyVariable returns a variable of a global flag that is set but empty, or "" if there is none.
func emptyVariable(flag string) string {
	for _, variable := range variablesOf(flag) {
		if value, set := os.LookupEnv(variable); set && value == "" {
			return variable
		}
	}
	return ""
}

// checkVariableSpelling rejects a variable whose name resembles that of the tenant's or the
// context's, unless the user has also made that choice correctly.
func checkVariableSpelling(cmd *cobra.Command) error {
	for _, flag := range []string{TenantFlag, ContextFlag, contextsFileFlag} {
		if anyGiven(cmd, flag) {
			continue
		}
		// Cobra's suggestions for mistyped commands compare names by their edit distance.
		names := &cobra.Command{SuggestionsMinimumDistance: 2}
		for _, variable := range variablesOf(flag) {
			names.AddCommand(&cobra.Command{Use: variable, Run: func(*cobra.Command, []string) {}})
		}
		right := variablesOf(flag)
		guessed := regexp.MustCompile(`(?i)^(KVD|KVCTL|ETCD|ETCDCTL)_?` + flag + `_?(NAME|ID)?$`)
		for _, entry := range os.Environ() {
			key, _, _ := strings.Cut(entry, "=")
			// Cobra also suggests the names that a short key is a prefix of.
			similar := len(key) >= len(right[0])-2 && len(names.SuggestionsFor(key)) > 0
			if key != right[0] && key != right[1] && (similar || guessed.MatchString(key)) {
				return fmt.Errorf("the variable %s looks like a misspelling of %s: rename or unset it", key, right[0])
			}
		}
	}
	return nil
}

// checkDashes rejects a flag whose hyphens an editor has turned into a dash. The command would take
// it for an argument, such as the end of the range to delete.
func checkDashes(cmd *cobra.Command) error {
	args := cmd.Flags().Args()
	if end := cmd.ArgsLenAtDash(); end >= 0 {
		args = args[:end]
	}
	for _, arg := range args {
		rest := strings.TrimLeftFunc(arg, func(r rune) bool { return unicode.Is(unicode.Dash, r) })
		name, _, _ := strings.Cut(rest, "=")
		if rest != arg && cmd.Flag(name) != nil {
			return fmt.Errorf("the flag %s begins with a typographic dash: write --%s. If it is not a flag, put -- before it", name, rest)
		}
	}
	return nil
}

// checkBypassedContext rejects explicit endpoints that turn off a current context with a tenant. It
// does not compare the endpoints, because one host cluster can have many addresses.
func checkBypassedContext(cmd *cobra.Command) error {
	if !anyGiven(cmd, "endpoints", "discovery-srv") || anyGiven(cmd, ContextFlag) {
		return nil
	}
	file, err := LoadContexts(cmd)
	if err != nil {
		if file != nil && file.MentionsTenant() {
			return fmt.Errorf("cannot tell whether the current context selects a tenant: %w; fix the file, or add --tenant", err)
		}
		return nil // the command does not depend on the file
	}
	if file.HasEmptyTenant(file.Current) {
		return errEmptyTenant(file.Current)
	}
	tenant := file.Contexts[file.Current].Tenant
	if tenant == "" {
		return nil
	}
	return fmt.Errorf("the current context %s selects tenant %s, but --endpoints, --discovery-srv or their variables turn that context off: "+
		"to use the tenant, add --context %s or --tenant %s. To use no tenant, pass a --context without one, or run `kvctl context unset`",
		file.Current, tenant, output.ShellWord(file.Current), output.ShellWord(tenant))
}

// checkUnusedTenant rejects a selected tenant for a command in directoryScope that the user may
// expect to act on that tenant.
func checkUnusedTenant(cmd *cobra.Command, tenant tenantChoice) error {
	switch name := CommandName(cmd); {
	case tenant.name == "":
	case name == "cert add-user":
		return errHostOnly(cmd, tenant, "would grant access to the host cluster's keys (for the tenant, use kvctl cert add-tenant and "+
			textutil.CommandTarget(tenant.name).Command("auth apply")+")")
	case name == "snapshot restore":
		return errHostOnly(cmd, tenant, "writes the data directory of a whole member (for the tenant, use "+textutil.HostCluster.Command("tenant restore")+")")
	case strings.HasPrefix(name, "adopt"):
		return errHostOnly(cmd, tenant, "changes the data directory of a whole member")
	}
	return nil
}

func errHostOnly(cmd *cobra.Command, tenant tenantChoice, effect string) error {
	return fmt.Errorf("%s selects tenant %s, but %s %s: to run it for the host cluster, omit --tenant, unset its variables, "+
		"and use a context without a tenant or run `kvctl context unset`", tenant.origin, tenant.name, CommandName(cmd), effect)
}

// These notes cover targets that are valid, but may differ from what the user meant.

// noteHostCommand points out that a command in hostScope reaches beyond the selected tenant.
func noteHostCommand(cmd *cobra.Command, tenant tenantChoice) {
	if tenant.name != "" && cmd.Flags().Arg(0) != tenant.name {
		output.Note(cmd.ErrOrStderr(), fmt.Sprintf("%s selects tenant %s, but %s acts on the host cluster and is not limited to that tenant",
			tenant.origin, tenant.name, CommandName(cmd)))
	}
}

// suggesting lists the commands and command groups whose output suggests further commands to run.
var suggesting = []string{
	"auth apply", "backup", "member remove", "member safe-to-stop", "migrate", "shard move", "standby", "status",
	"tenant apply", "tenant delete", "tenant restore", "undo",
}

// suggests reports whether a command's regular output suggests further commands to run.
func suggests(cmd *cobra.Command) bool {
	if CommandName(cmd) == "history" {
		return cmd.Flags().Changed("prefix")
	}
	return slices.ContainsFunc(suggesting, func(group string) bool { return strings.HasPrefix(CommandName(cmd)+" ", group+" ") })
}

// warnAboutSuggestions prints the suggestionNote of a command that suggests further commands.
func warnAboutSuggestions(cmd *cobra.Command, used string) {
	if !suggests(cmd) {
		return
	}
	if note := suggestionNote(cmd, used); note != "" {
		output.Note(cmd.ErrOrStderr(), note)
	}
}

// suggestionNote returns a note if flags override the context that the user's shell selects.
// Suggested commands name the tenant, but lack the other flags, so they would run in that context.
// The parameter used names the context of this command.
func suggestionNote(cmd *cobra.Command, used string) string {
	if !slices.ContainsFunc([]string{ContextFlag, "endpoints", "discovery-srv"}, cmd.Flags().Changed) {
		return ""
	}
	current := ""
	for _, variable := range variablesOf(ContextFlag) {
		current = cmp.Or(current, os.Getenv(variable))
	}
	if file, err := LoadContexts(cmd); err == nil {
		current = cmp.Or(current, file.Current)
	}
	if current == "" || current == used {
		return ""
	}
	return "the current context is " + current + "; add this command's connection flags to any command that it suggests"
}

// suggestContextOnTLSFailure explains a TLS failure that may be due to explicit endpoints, which
// turn off the current context and its certificates.
func suggestContextOnTLSFailure(cmd *cobra.Command) {
	list, given := globalSetting(cmd, "endpoints")
	if !given || anyGiven(cmd, ContextFlag) {
		return
	}
	endpoints := config.SplitEndpoints(list)
	file, err := LoadContexts(cmd)
	if err != nil || len(file.Contexts) == 0 {
		return
	}
	advice := "use --context NAME instead (see kvctl context list)"
	for _, name := range append([]string{file.Current}, file.Names()...) {
		unlisted := func(endpoint string) bool { return !slices.Contains(file.Contexts[name].Endpoints, endpoint) }
		// A context with a tenant would change what the command acts on.
		if file.Contexts[name].Tenant == "" && !slices.ContainsFunc(endpoints, unlisted) {
			advice = "add --context " + output.ShellWord(name)
			break
		}
	}
	note := sync.OnceFunc(func() {
		output.Note(cmd.ErrOrStderr(), "with explicit endpoints, kvctl uses no context's certificates; to use them, "+advice)
	})
	cmd.SetContext(OnTLSFailure(cmd.Context(), func(endpoint string) {
		if slices.Contains(endpoints, endpoint) { // and not, for example, a migration's source
			note()
		}
	}))
}
