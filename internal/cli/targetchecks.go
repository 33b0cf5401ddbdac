package cli

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/cli/output"
)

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
			suggest.Cluster(tenant.name).Command("auth apply")+")")
	case name == "snapshot restore":
		return errHostOnly(cmd, tenant, "writes the data directory of a whole member (for the tenant, use "+suggest.Host.Command("tenant restore")+")")
	case strings.HasPrefix(name, "adopt"):
		return errHostOnly(cmd, tenant, "changes the data directory of a whole member")
	}
	return nil
}

func errHostOnly(cmd *cobra.Command, tenant tenantChoice, effect string) error {
	return fmt.Errorf("%s selects tenant %s, but %s %s: to run it for the host cluster, omit --tenant, unset its variables, "+
		"and use a context without a tenant or run `kvctl context unset`", tenant.origin, tenant.name, CommandName(cmd), effect)
}
