package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/kvd-io/kvd/internal/cli/contexts"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/cli/reach"
)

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
	"auth apply", "backup", "member remove", "member safe-to-stop", "migrate", "shard move", "status",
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
	endpoints := contexts.SplitEndpoints(list)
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
	cmd.SetContext(reach.OnTLSFailure(cmd.Context(), func(endpoint string) {
		if slices.Contains(endpoints, endpoint) { // and not, for example, a migration's source
			note()
		}
	}))
}
