package cli

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

// Guard makes an etcdctl command and its subcommands first check that an endpoint is reachable.
// Without the check, they would retry until their timeout, and then report only the timeout instead
// of the cause.
func Guard(cmd *cobra.Command, global *command.GlobalFlags) {
	for _, child := range cmd.Commands() {
		Guard(child, global)
	}
	if cmd.Run == nil || !HasTarget(cmd) {
		return
	}
	cmd.Run, cmd.RunE = nil, Guarded(cmd.Run, global)
}

// Guarded is like Guard, but wraps the Run function of a single command.
func Guarded(run func(*cobra.Command, []string), global *command.GlobalFlags) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if err := PrepareTarget(cmd, global); err != nil {
			return err
		}
		return runEtcdctl(run, cmd, args)
	}
}

// clientDebug is the environment variable that sets the log level of etcd's client.
const clientDebug = "ETCD_CLIENT_DEBUG"

// PrepareForEtcdctl must be called before running an etcdctl command, which exits the process on
// failure. It makes the explanations that members attach to errors print as soon as they arrive. It
// also silences the line that etcd's client logs for each retry. Only a command that checks its
// endpoints itself calls it directly. Other commands call PrepareTarget.
func PrepareForEtcdctl(cmd *cobra.Command, global *command.GlobalFlags) error {
	pinFlags(cmd) // needed because etcdctl reads the environment variables again
	serverAdvice.printImmediately(cmd.ErrOrStderr())
	if CommandName(cmd) == "alarm disarm" {
		serverAdvice.disarmsAlarms()
	}
	if _, wanted := os.LookupEnv(clientDebug); wanted || global.Debug {
		return nil
	}
	return os.Setenv(clientDebug, "error")
}

// PrepareTarget points an etcdctl command at the target, calls PrepareForEtcdctl, and fails if no
// endpoint is reachable.
func PrepareTarget(cmd *cobra.Command, global *command.GlobalFlags) error {
	cmd.SilenceUsage = true // later errors are not usage errors
	config, err := ClientConfig(cmd, global)
	if err != nil {
		return err
	}
	if err := PrepareForEtcdctl(cmd, global); err != nil {
		return err
	}
	if Relayed(global) {
		if CommandName(cmd) == "check datascale" {
			return WithExitCode(cobrautl.ExitError, fmt.Errorf(
				"check datascale cannot run in tenant %s, because it measures the memory of a whole member: select no tenant", SelectedCluster(cmd)))
		}
		return nil // --tenant has already checked that the tenant is reachable
	}
	return ReachAny(cmd.Context(), *config, ReachTimeout(global))
}
