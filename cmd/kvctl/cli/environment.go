package cli

import (
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/pkg/v3/flags"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/textutil"
)

const (
	EtcdctlPrefix = "ETCDCTL"
	kvctlPrefix   = "KVCTL"
)

// adoptEnvironment copies each environment variable KVCTL_X to ETCDCTL_X, because the commands read
// only the ETCDCTL_ form. It skips a variable if the corresponding flag was given.
func adoptEnvironment(cmd *cobra.Command) error {
	for _, entry := range os.Environ() {
		key, value, _ := strings.Cut(entry, "=")
		suffix, ok := strings.CutPrefix(key, kvctlPrefix+"_")
		if !ok || value == "" {
			continue
		}
		flag := cmd.InheritedFlags().Lookup(strings.ToLower(strings.ReplaceAll(suffix, "_", "-")))
		if flag != nil && flag.Changed {
			continue
		}
		if err := os.Setenv(EtcdctlPrefix+"_"+suffix, value); err != nil {
			return fmt.Errorf("cannot apply the environment variable %s: %w", key, err)
		}
	}
	return nil
}

// variablesOf returns the environment variables of a global flag, in order of precedence.
func variablesOf(flag string) []string {
	return []string{flags.FlagToEnv(kvctlPrefix, flag), flags.FlagToEnv(EtcdctlPrefix, flag)}
}

// applyEnvironment takes the global flags that are not on the command line from their variables.
func applyEnvironment(cmd *cobra.Command) error {
	preferPasswordFile(cmd)
	pinFlags(cmd)
	return flags.SetPflagsFromEnv(nil, EtcdctlPrefix, cmd.InheritedFlags())
}

// warnAboutUnknownVariables does for kvctl's own commands what etcdctl's commands do themselves.
func warnAboutUnknownVariables(cmd *cobra.Command) {
	known := map[string]bool{}
	cmd.InheritedFlags().VisitAll(func(flag *pflag.Flag) { known[flags.FlagToEnv(EtcdctlPrefix, flag.Name)] = true })
	for _, entry := range os.Environ() {
		if key, _, _ := strings.Cut(entry, "="); strings.HasPrefix(key, EtcdctlPrefix+"_") && !known[key] {
			output.Warnf(cmd, "unrecognized environment variable %s", key)
		}
	}
}

// hideFromEtcdctl removes a flag's ETCDCTL_ variable. It keeps the value in the KVCTL_ variable,
// for any kvctl that `kvctl lock` or `kvctl watch` starts.
func hideFromEtcdctl(flag string) error {
	ours, theirs := flags.FlagToEnv(kvctlPrefix, flag), flags.FlagToEnv(EtcdctlPrefix, flag)
	if value := os.Getenv(theirs); value != "" && os.Getenv(ours) == "" {
		if err := os.Setenv(ours, value); err != nil {
			return err
		}
	}
	return os.Unsetenv(theirs)
}

// exportTenant passes the flags that select a tenant to any kvctl that `kvctl lock` or
// `kvctl watch` starts, which would otherwise act on the host cluster.
func exportTenant(cmd *cobra.Command) error {
	if name := CommandName(cmd); SelectedCluster(cmd) == textutil.HostCluster || name != "lock" && name != "watch" {
		return nil
	}
	for _, name := range []string{TenantFlag, ContextFlag, contextsFileFlag} {
		if flag := cmd.Flag(name); flag.Changed {
			if err := os.Setenv(flags.FlagToEnv(kvctlPrefix, name), flag.Value.String()); err != nil {
				return err
			}
		}
	}
	return nil
}

// pinFlags makes command-line flags take precedence over their environment variables, because
// etcdctl exits if both are set. The variables cannot be unset, because the child processes of
// `kvctl lock` and `kvctl watch` must inherit them. So pinFlags marks each such flag as not given,
// and makes it ignore the variable's value.
func pinFlags(cmd *cobra.Command) {
	cmd.InheritedFlags().VisitAll(func(flag *pflag.Flag) {
		variable := flags.FlagToEnv(EtcdctlPrefix, flag.Name)
		value, there := os.LookupEnv(variable)
		switch {
		case !there || !flag.Changed:
		case value == "":
			_ = os.Unsetenv(variable) // fails for malformed names only
		default:
			flag.Value, flag.Changed = pinnedValue{flag.Value}, false
		}
	})
}

// pinnedValue is a flag value that ignores Set, so that an environment variable cannot overwrite
// it.
type pinnedValue struct{ pflag.Value }

func (pinnedValue) Set(string) error { return nil }

// Unpinned returns a flag's original value, so that the flag can be set again. It removes the
// pinnedValue wrappers with which pinFlags makes a flag ignore Set.
func Unpinned(value pflag.Value) pflag.Value {
	for {
		kept, ok := value.(pinnedValue)
		if !ok {
			return value
		}
		value = kept.Value
	}
}
