package cli

import (
	"cmp"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

const formatFlag = "write-out"

var (
	// textCommands print help or a script, which has no JSON form.
	textCommands = []string{"completion", "help", "options", cobra.ShellCompRequestCmd}
	// etcdctlSentences lists the commands of etcdctl that print sentences directly to os.Stdout, in
	// every output format.
	etcdctlSentences = []string{"auth disable", "auth enable", "check datascale", "check perf", "compaction"}
)

// WantsJSON reports whether the command line or the environment selects the output format json.
func WantsJSON(cmd *cobra.Command) bool {
	return cmd.Flag(formatFlag).Value.String() == "json"
}

// Report prints a command's result: the response with -w json, and otherwise one line of text.
func Report(cmd *cobra.Command, response proto.Message, format string, args ...any) error {
	if WantsJSON(cmd) {
		return output.WriteJSON(cmd.OutOrStdout(), response)
	}
	_, err := fmt.Fprintf(cmd.OutOrStdout(), format+"\n", args...)
	return err
}

// applyFormat takes the output format from the environment, also for a command without a target.
// With the format json, everything that the command prints to its standard output is JSON.
func applyFormat(cmd *cobra.Command, global *command.GlobalFlags) error {
	if !cmd.Flag(formatFlag).Changed {
		variables := variablesOf(formatFlag)
		global.OutputFormat = cmp.Or(os.Getenv(variables[0]), os.Getenv(variables[1]), global.OutputFormat)
	}
	switch isText := slices.Contains(textCommands, CommandName(cmd)); {
	case !WantsJSON(cmd) || cmd.HasSubCommands():
	case !isText:
		cmd.Root().SetOut(output.JSONLines(cmd.OutOrStdout()))
	case cmd.Flag(formatFlag).Changed && cmd.Name() != cobra.ShellCompRequestCmd:
		return WithExitCode(cobrautl.ExitBadFeature, fmt.Errorf("%s has no JSON output: omit -w json", cmd.Name()))
	}
	return nil
}

// runEtcdctl runs a command of etcdctl, which exits the process on failure. If the command has no
// JSON output but the user wants it, its sentences go to standard error, and a result follows.
func runEtcdctl(run func(*cobra.Command, []string), cmd *cobra.Command, args []string) error {
	if !WantsJSON(cmd) || !slices.Contains(etcdctlSentences, CommandName(cmd)) {
		run(cmd, args)
		return nil
	}
	defer func(stdout *os.File) { os.Stdout = stdout }(os.Stdout)
	os.Stdout = os.Stderr
	run(cmd, args)
	_, err := fmt.Fprintln(cmd.OutOrStdout(), CommandName(cmd), "has succeeded")
	return err
}
