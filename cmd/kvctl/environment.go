package main

import (
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.etcd.io/etcd/pkg/v3/flags"
	"go.uber.org/zap"
)

const etcdctlPrefix = "ETCDCTL"

// adoptEnvironment copies each environment variable KVCTL_X to ETCDCTL_X, because the commands read
// only the ETCDCTL_ form. It skips a variable if the corresponding flag was given.
func adoptEnvironment(cmd *cobra.Command) error {
	const ours = "KVCTL_"
	for _, entry := range os.Environ() {
		key, value, _ := strings.Cut(entry, "=")
		suffix, ok := strings.CutPrefix(key, ours)
		if !ok || value == "" {
			continue
		}
		flag := cmd.InheritedFlags().Lookup(strings.ToLower(strings.ReplaceAll(suffix, "_", "-")))
		if flag != nil && flag.Changed {
			continue
		}
		if err := os.Setenv(etcdctlPrefix+"_"+suffix, value); err != nil {
			return fmt.Errorf("cannot apply the environment variable %s: %w", key, err)
		}
	}
	return nil
}

// readEnvironment fills in the global flags that are not on the command line, from their
// environment variables or else from the kvctl context. If a tenant is selected, it then points the
// endpoints at that tenant.
func readEnvironment(cmd *cobra.Command, global *command.GlobalFlags, logger *zap.Logger) error {
	if err := applyContext(cmd, global); err != nil {
		return &codedError{cobrautl.ExitBadArgs, err}
	}
	preferPasswordFile(cmd)
	pinFlags(cmd)
	if err := flags.SetPflagsFromEnv(logger, etcdctlPrefix, cmd.InheritedFlags()); err != nil {
		return &codedError{cobrautl.ExitBadArgs, err}
	}
	if err := applyPasswordFile(cmd, global); err != nil {
		return &codedError{cobrautl.ExitBadArgs, err}
	}
	return enterTenant(cmd, global)
}

// pinFlags makes command-line flags take precedence over their environment variables, because
// etcdctl exits if both are set. The variables cannot be unset, because the child processes of
// `kvctl lock` and `kvctl watch` must inherit them. So pinFlags marks each such flag as not given,
// and makes it ignore the variable's value.
func pinFlags(cmd *cobra.Command) {
	cmd.InheritedFlags().VisitAll(func(flag *pflag.Flag) {
		variable := flags.FlagToEnv(etcdctlPrefix, flag.Name)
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
