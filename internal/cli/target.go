package cli

import (
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/internal/cli/output"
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

// SelectedCluster returns the selected tenant, or suggest.Host if there is none.
func SelectedCluster(cmd *cobra.Command) suggest.Cluster {
	if flag := cmd.Flag(TenantFlag); flag != nil {
		return suggest.Cluster(flag.Value.String())
	}
	return suggest.Host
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
